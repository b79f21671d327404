//! Recognises the official storage endpoints of Amazon, Google and Microsoft.
//!
//! The store check races writers in order to catch unknown servers whose conditional writes aren't
//! atomic. These three providers document that theirs are, so the sequential steps are enough. And
//! no user's proxy writes their `Date` headers, so those need no confirmation.
//!
//! A false negative only costs requests, but a false positive could give a lock two holders. We
//! therefore match only the storage services' own host names. Matching all of `amazonaws.com`, for
//! example, would include servers run by customers.

use crate::backend::Backend;
use crate::transport::response::ObservedResponse;

/// Whether `response` came from an official endpoint of the provider whose API `backend` uses.
pub fn is_own_endpoint(backend: &Backend, response: &ObservedResponse) -> bool {
    // Without certificate validation, any server could impersonate the host.
    let uri = &response.uri;
    let is_authenticated = uri.scheme_str() == Some("https") && response.requires_valid_certificate;
    if !is_authenticated || uri.port_u16().is_some_and(|port| port != 443) {
        return false;
    }

    let host = uri.host().unwrap_or_default().to_ascii_lowercase();
    match backend {
        // Google also offers an S3-compatible API, but its guarantee covers only its own
        // conditions.
        Backend::Cloud { has_digest_etags: true } => is_amazon_s3(&host),
        Backend::Cloud { has_digest_etags: false } => {
            host == "storage.googleapis.com" || is_azure_blob_storage(&host)
        }
        Backend::Memory | Backend::Directory(_) | Backend::Custom => false,
    }
}

/// Whether `host` is a global, regional, dual-stack, FIPS or zonal S3 endpoint, with or without a
/// leading bucket name.
fn is_amazon_s3(host: &str) -> bool {
    let domains = [".amazonaws.com", ".amazonaws.com.cn"];
    let Some(name) = domains.iter().find_map(|domain| host.strip_suffix(domain)) else {
        return false;
    };
    let labels: Vec<&str> = name.split('.').collect();
    match labels[..] {
        [.., "s3"] => true,
        [.., service, "dualstack", region] | [.., service, region] => {
            let is_s3 = matches!(service, "s3" | "s3-fips") || service.starts_with("s3express-");
            is_s3 && is_region(region)
        }
        _ => false,
    }
}

/// Whether `label` looks like a region (`eu-west-1`, `us-gov-east-1`) rather than a service such as
/// `elb` or `compute-1`, whose customers choose the preceding labels.
fn is_region(label: &str) -> bool {
    let parts: Vec<&str> = label.split('-').collect();
    matches!(parts[..], [area, _, .., number] if area.len() == 2 && number.parse::<u8>().is_ok())
}

fn is_azure_blob_storage(host: &str) -> bool {
    let domains =
        ["blob.core.windows.net", "blob.core.usgovcloudapi.net", "blob.core.chinacloudapi.cn"];
    host.split_once('.').is_some_and(|(_account, domain)| domains.contains(&domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    const S3: Backend = Backend::Cloud { has_digest_etags: true };
    const GOOGLE_OR_AZURE: Backend = Backend::Cloud { has_digest_etags: false };

    fn response(url: &str) -> ObservedResponse {
        let uri = url.parse().unwrap();
        ObservedResponse { uri, requires_valid_certificate: true, ..ObservedResponse::default() }
    }

    #[test]
    fn endpoints_of_the_three_providers_are_recognised() {
        for (backend, url) in [
            (S3, "https://s3.amazonaws.com/bucket/x"),
            (S3, "https://s3.eu-west-1.amazonaws.com:443/bucket/x"),
            (S3, "https://my.bucket.s3.dualstack.us-east-1.amazonaws.com/x"),
            (S3, "https://bucket.s3-fips.us-gov-west-1.amazonaws.com/x"),
            (S3, "https://s3.cn-north-1.amazonaws.com.cn/bucket/x"),
            (S3, "https://b--usw2-az1--x-s3.s3express-usw2-az1.us-west-2.amazonaws.com/x"),
            (GOOGLE_OR_AZURE, "https://storage.googleapis.com/bucket/x"),
            (GOOGLE_OR_AZURE, "https://account.blob.core.windows.net/container/x"),
        ] {
            assert!(is_own_endpoint(&backend, &response(url)), "{url}");
        }
    }

    #[test]
    fn similar_names_and_other_services_are_not() {
        for (backend, url) in [
            (S3, "http://s3.eu-west-1.amazonaws.com/bucket/x"),
            (S3, "https://s3.eu-west-1.amazonaws.com:9000/bucket/x"),
            (S3, "https://s3.eu-west-1.amazonaws.com.example.org/bucket/x"),
            (S3, "https://s3.notamazonaws.com/bucket/x"),
            (S3, "https://example.org/s3.amazonaws.com"),
            (S3, "https://s3-123.eu-west-1.elb.amazonaws.com/bucket/x"),
            (S3, "https://s3express-123.elb.eu-west-1.amazonaws.com/bucket/x"),
            (S3, "https://s3.compute-1.amazonaws.com/bucket/x"),
            (S3, "https://s3.execute-api.eu-west-1.amazonaws.com/bucket/x"),
            (S3, "https://point.s3-object-lambda.eu-west-1.amazonaws.com/x"),
            (S3, "https://storage.googleapis.com/bucket/x"),
            (GOOGLE_OR_AZURE, "https://storage.googleapis.com.example.org/bucket/x"),
            (GOOGLE_OR_AZURE, "https://account.blob.core.windows.net.example.org/container/x"),
            (GOOGLE_OR_AZURE, "https://account.dfs.core.windows.net/container/x"),
        ] {
            assert!(!is_own_endpoint(&backend, &response(url)), "{url}");
        }
    }

    #[test]
    fn name_proves_nothing_if_any_certificate_is_accepted() {
        let mut response = response("https://s3.amazonaws.com/bucket/x");
        response.requires_valid_certificate = false;
        assert!(!is_own_endpoint(&S3, &response));
    }
}
