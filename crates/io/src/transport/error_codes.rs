//! A table of store error codes, and whether each is worth retrying.
//!
//! The HTTP status alone isn't enough. Azure returns 409 for a lost race, but also for every
//! request to an archived blob. S3 returns 400 for a wrong option, but also when KMS is briefly
//! overloaded. The error code in the body distinguishes these cases, so we look it up in
//! [`KNOWN_ERRORS`]. Responses that aren't in the table are classified by status alone, except for
//! [`UNKNOWN_REFUSAL`].
//!
//! The table never decides whether a write was applied. `error.rs` does that, since it also knows
//! how many times the request was sent.
//!
//! Without a matching row, the status decides:
//!
//! | status | meaning |
//! | --- | --- |
//! | 401, 403, or 400 with an error code | `PermissionDenied` |
//! | a redirect that may lead to a login page | an outage |
//! | any other redirect, or a status that no object store sends, such as 405 | `InvalidUrl` |
//! | 404 or 501 without a code, for a creation or listing, before any response | `InvalidUrl` |
//! | 404 with a code, for a creation or listing | `StoreNotFound` |
//! | any other 501 | `UnfitStore` |
//! | any other 404 with `NoSuchKey`, `BlobNotFound` or `PathNotFound` | the object is absent |
//! | any other 404 | an outage, because it may be a proxy's own |
//! | 409 or 412 for a write | a lost race, or an outage if nobody has written |
//! | any other error | an outage |
//!
//! Redirects are never followed, because that would forward a secret.

use std::error::Error as StdError;

use Matcher::{Codes, Phrase};
use Source::{Alibaba, Azure, Ceph, FakeGcs, Google, Http, Kms, Minio, R2, S3};
use proto::types::error::ErrorKind::{
    InvalidName, InvalidUrl, PermissionDenied, StoreNotFound, UnfitStore,
};
use proto::types::error::{Error, ErrorKind, chain, with_causes};

use crate::transport::error_parsing::ErrorResponse;

/// One row of the table, which groups equivalent errors from different stores.
pub(super) struct KnownError {
    /// The row applies if any of these matches.
    matchers: &'static [(Source, Matcher)],
    pub(super) retry_class: RetryClass,
    pub(super) message: &'static str,
    pub(super) hint: &'static str,
}

/// What to expect if the same request is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryClass {
    /// The problem resolves itself, so we retry as for any outage.
    Transient,
    /// Retries fail until someone intervenes, so the call fails immediately with this error kind.
    Permanent(ErrorKind),
    /// The object exists and can't be overwritten. This is also permanent, but if our write reached
    /// the store twice, it may have created that object itself. So we read it back before giving
    /// up.
    Immutable,
    /// The store is out of space. This has the same error kind as an outage, because space may be
    /// freed in time for a holder to renew. But callers don't wait for that to happen.
    Full,
}

impl RetryClass {
    /// Returns the error kind to report to the caller.
    pub(super) fn kind(self) -> ErrorKind {
        match self {
            Self::Transient | Self::Full => ErrorKind::Unavailable,
            Self::Permanent(kind) => kind,
            Self::Immutable => PermissionDenied,
        }
    }
}

/// How to recognise an error response.
enum Matcher {
    /// Matches the error code. A trailing `*` matches any suffix.
    Codes(&'static [&'static str]),
    /// Matches text in the response. Used if there's no error code, or only a generic one.
    Phrase(&'static str),
}

/// The kind of server that returns an error. Each variant says where its codes come from.
///
/// Matching ignores the source, because we don't know which server we're talking to and stores
/// reuse each other's codes. A shared code is therefore listed only once.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>
    S3,
    /// <https://docs.aws.amazon.com/kms/latest/APIReference/API_GenerateDataKey.html>. S3 forwards
    /// these errors with a `KMS.` prefix, but only lists the permanent ones in its own
    /// documentation.
    Kms,
    /// <https://learn.microsoft.com/rest/api/storageservices/blob-service-error-codes> and
    /// <https://learn.microsoft.com/rest/api/storageservices/common-rest-api-error-codes>
    Azure,
    /// <https://cloud.google.com/storage/docs/xml-api/reference-status>
    Google,
    /// The fake-gcs-server emulator, as observed in version 1.54.
    FakeGcs,
    /// <https://github.com/minio/minio/blob/master/cmd/api-errors.go>
    Minio,
    /// <https://github.com/ceph/ceph/blob/main/src/rgw/rgw_common.cc>
    Ceph,
    /// <https://developers.cloudflare.com/r2/api/error-codes/>
    R2,
    /// Alibaba Cloud Object Storage Service, going by the error codes that its clients report.
    Alibaba,
    /// An RFC 9110 status, or a message from Go's HTTP server, nginx or our HTTP client.
    Http,
}

/// Finds the row that matches the store response quoted in `error`.
pub(super) fn recognise(error: &(dyn StdError + 'static)) -> Option<&'static KnownError> {
    // If the chain includes our own `Error` type, the failure came from the credential source. It
    // may quote a token service's response, which has similar codes but says nothing about the
    // store.
    if chain(error).any(|cause| cause.is::<Error>()) {
        return None;
    }

    // These statuses are retryable regardless of the error code. For example, Google's
    // `InsufficientQuota` is a rate limit with 429, and only permanent with 403.
    let ErrorResponse { status, code, text } = ErrorResponse::of(error);
    let code = code.as_deref();
    let asks_for_retry = matches!(status, Some(408 | 429 | 500 | 502..=504));

    let is_about_session = || with_causes(error).contains("Error performing CreateSession request");
    if code == Some("AccessDenied") && !asks_for_retry && is_about_session() {
        return Some(&SESSION_DENIED);
    }
    KNOWN_ERRORS
        .iter()
        .filter(|known| known.retry_class == RetryClass::Transient || !asks_for_retry)
        .find(|known| known.matchers.iter().any(|(_, matcher)| matcher.matches(&text, code)))
        .or((status == Some(400) && code.is_some()).then_some(&UNKNOWN_REFUSAL))
}

/// The fallback row for a 400 with an error code that isn't in the table.
///
/// We treat it as permanent, because servers have many limits of their own, while the few transient
/// 400s are well known. A 400 without a code may come from a proxy or a broken connection, so that
/// counts as an outage instead.
const UNKNOWN_REFUSAL: KnownError = KnownError {
    matchers: &[],
    retry_class: RetryClass::Permanent(PermissionDenied),
    message: "the store refuses the request",
    hint: "look up its error code in the store's documentation, and check the limits and settings \
           of the bucket",
};

/// The row for a denied `CreateSession`, which comes before every other request to S3 Express. The
/// response is the same as for any other denial.
const SESSION_DENIED: KnownError = KnownError {
    matchers: &[],
    retry_class: RetryClass::Permanent(PermissionDenied),
    message: DENIED,
    hint: "allow s3express:CreateSession on the directory bucket",
};

impl Matcher {
    fn matches(&self, response: &str, code: Option<&str>) -> bool {
        match self {
            Self::Phrase(phrase) => response.contains(phrase),
            Self::Codes(patterns) => {
                let Some(code) = code else { return false };
                patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
                    Some(beginning) => code.starts_with(beginning),
                    None => code == *pattern,
                })
            }
        }
    }
}

/// The message for a denial whose only known cause is a missing permission.
pub(super) const DENIED: &str = "the store denied access";
/// The message for a request that appears to be sent to, or signed for, the wrong region.
pub(super) const WRONG_REGION: &str = "the bucket may be in another region";

/// The message for a delete that Azure refuses until the blob's snapshots are gone.
pub(super) const HAS_SNAPSHOTS: &str = "the blob has snapshots, so it cannot be deleted";

/// The first matching row wins, so rows with phrases or specific codes must come before those with
/// generic codes like `AccessDenied`, `InvalidRequest` and `KMS.*`.
const KNOWN_ERRORS: &[KnownError] = &[
    // Transient errors.
    KnownError {
        matchers: &[
            (
                Kms,
                Codes(&[
                    "KMS.ThrottlingException",
                    "KMS.DependencyTimeoutException",
                    "KMS.KMSInternalException",
                    "KMS.KeyUnavailableException",
                ]),
            ),
            (Google, Codes(&["CloudEkmNetworkingError"])),
        ],
        retry_class: RetryClass::Transient,
        message: "the store's key management service (KMS) is throttling or unavailable",
        hint: "try again later; on S3, a Bucket Key saves most requests to that service",
    },
    KnownError {
        matchers: &[
            (
                S3,
                Codes(&[
                    "SlowDown",
                    "Throttl*",
                    "RequestThrottled*",
                    "RequestLimitExceeded",
                    "BandwidthLimitExceeded",
                    "PriorRequestNotComplete",
                ]),
            ),
            (Azure, Codes(&["ServerBusy"])),
            (Google, Codes(&["RateLimitExceeded"])),
            (R2, Codes(&["TooManyRequests"])),
        ],
        retry_class: RetryClass::Transient,
        message: "the store is throttling requests",
        hint: "try again later; a longer TTL needs fewer renewals",
    },
    KnownError {
        matchers: &[
            (
                S3,
                Codes(&[
                    "RequestTimeout*",
                    "IncompleteBody",
                    "BadDigest",
                    "XAmzContentSHA256Mismatch",
                    "BadRequest",
                    "ConnectionClosedByRequester",
                    "UserNetworkTooSlow",
                ]),
            ),
            (Azure, Codes(&["Md5Mismatch", "Crc64Mismatch"])),
            (R2, Codes(&["ClientDisconnect"])),
        ],
        retry_class: RetryClass::Transient,
        message: "the request did not reach the store intact",
        hint: "try again; if this repeats, check the network and any proxy in between",
    },
    // Errors about a single object.
    KnownError {
        matchers: &[(S3, Codes(&["InvalidObjectState"])), (Azure, Codes(&["BlobArchived"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the object is in an archive tier, where it cannot be read",
        hint: "restore it (`aws s3api restore-object`, `az storage blob set-tier --tier Hot`), and \
               exclude the prefix from lifecycle rules that change the tier",
    },
    KnownError {
        matchers: &[(Azure, Codes(&["BlobBeingRehydrated"]))],
        // This does resolve itself, but takes longer than any caller waits out an outage.
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the object is being restored from an archive tier",
        hint: "try again once the object is restored, which can take hours",
    },
    KnownError {
        matchers: &[
            (Azure, Codes(&["BlobImmutableDueToPolicy"])),
            (Google, Codes(&["RetentionPolicyNotMet"])),
            (S3, Phrase("protected by object lock")),
            (Minio, Phrase("Object is WORM protected")),
            (R2, Codes(&["ObjectLockedByBucketPolicy"])),
        ],
        retry_class: RetryClass::Immutable,
        message: "a retention or immutability policy forbids changing the object",
        hint: "use a bucket or container without such a policy, because every renewal overwrites \
               the lock's object",
    },
    KnownError {
        matchers: &[
            (Azure, Codes(&["BlobImmutableDueToLegalHold"])),
            (Google, Codes(&["ObjectUnderActiveHold"])),
        ],
        retry_class: RetryClass::Immutable,
        message: "a legal or temporary hold forbids changing the object",
        hint: "have the hold removed, or use a bucket or container without holds",
    },
    KnownError {
        matchers: &[(Minio, Codes(&["MaxVersionsExceeded"]))],
        retry_class: RetryClass::Immutable,
        message: "the bucket has versioning, and the object has as many versions as the server allows",
        hint: "delete its noncurrent versions but never the current one, and let a lifecycle rule \
               expire them; each renewal adds one, so prefer a bucket without versioning",
    },
    KnownError {
        matchers: &[(Azure, Codes(&["LeaseIdMissing"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "another tool holds an Azure lease on the blob, so nothing else can write it",
        hint: "release the Azure lease with that tool, or with `az storage blob lease break`",
    },
    KnownError {
        matchers: &[(Azure, Codes(&["SnapshotsPresent"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: HAS_SNAPSHOTS,
        hint: "delete its snapshots, and exclude the prefix from whatever takes them",
    },
    KnownError {
        matchers: &[(Azure, Codes(&["BlobOperationNotSupported", "InvalidBlobType"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the store cannot write this blob as a block blob",
        hint: "if the blob was created by another tool, such as a Data Lake client, use another \
               name or prefix; otherwise use an account that supports block blobs",
    },
    KnownError {
        matchers: &[
            (S3, Phrase("stored using a form of Server Side Encryption")),
            (Azure, Codes(&["BlobUsesCustomerSpecifiedEncryption"])),
            (
                Google,
                Codes(&["ResourceIsEncryptedWithCustomerEncryptionKey", "CustomerEncryption*"]),
            ),
        ],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the object is encrypted with a customer-provided key, which each request must include",
        hint: "give all programs that use the prefix the same encryption options",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["KeyTooLongError"])),
            (Google, Codes(&["KeyTooLong", "InvalidObjectName"])),
            (
                Minio,
                Codes(&[
                    "XMinioInvalidObjectName",
                    "XMinioObjectExistsAsDirectory",
                    "XMinioParentIsObject",
                ]),
            ),
        ],
        retry_class: RetryClass::Permanent(InvalidName),
        message: "the store does not allow this object name",
        hint: "use a shorter or simpler name, which is not also the name of a directory",
    },
    // Bucket and account errors.
    KnownError {
        matchers: &[
            (S3, Codes(&["NoSuchBucket"])),
            (Azure, Codes(&["ContainerNotFound", "ContainerBeingDeleted"])),
        ],
        retry_class: RetryClass::Permanent(StoreNotFound),
        message: "the bucket or container does not exist",
        hint: "create it, or correct the store's URL or endpoint",
    },
    // These codes don't indicate a missing blob, which is `BlobNotFound`.
    KnownError {
        matchers: &[(Azure, Codes(&["ResourceNotFound", "InvalidUri"]))],
        retry_class: RetryClass::Permanent(StoreNotFound),
        message: "the account or container was not found",
        hint: "check the account and container names, the endpoint and the credentials; Azurite's \
               endpoint ends with the account's name, and under a host name with dots it needs \
               --disableProductStyleUrl",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["AccountProblem", "AllAccessDisabled", "InvalidPayer", "NotSignedUp"])),
            (Azure, Codes(&["AccountIsDisabled", "ContainerDisabled"])),
            (Google, Codes(&["UserProjectAccountProblem"])),
            (Ceph, Codes(&["UserSuspended"])),
            (R2, Codes(&["NotEntitled"])),
            (Alibaba, Codes(&["UserDisable"])),
        ],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the account or the bucket is disabled",
        hint: "look for an unpaid bill or a suspension in the provider's console, or ask the \
               account's administrator",
    },
    KnownError {
        matchers: &[(
            Google,
            Codes(&[
                "UserProjectMissing",
                "UserProjectInvalid",
                "AuthenticationRequiredRequesterPays",
            ]),
        )],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the bucket bills its readers (Requester Pays), and no valid project is named",
        hint: "use a bucket without Requester Pays",
    },
    KnownError {
        matchers: &[
            (Google, Codes(&["InsufficientQuota"])),
            (Minio, Codes(&["XMinioStorageFull", "XMinioAdminBucketQuotaExceeded"])),
            (Ceph, Codes(&["QuotaExceeded"])),
            (Http, Codes(&["InsufficientStorage"])),
            (Http, Phrase("507 Insufficient Storage")),
        ],
        retry_class: RetryClass::Full,
        message: "the store is full",
        hint: "delete objects, or ask for a larger quota",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["KMS.DisabledException", "KMS.KMSInvalidStateException"])),
            (S3, Phrase("not authorized to perform: kms:")),
            (Kms, Codes(&["KMS.AccessDeniedException"])),
            (Azure, Codes(&["KeyVault*"])),
            (Google, Codes(&["CloudKms*"])),
        ],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the store cannot use its encryption key",
        hint: "check in KMS that the key exists and is enabled, and that its policy allows \
               encrypting and decrypting",
    },
    // Credential errors.
    KnownError {
        matchers: &[
            (S3, Codes(&["RequestTimeTooSkewed", "RequestExpired"])),
            (Azure, Phrase("Request date header too old")),
        ],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "this host's or the store's clock is wrong",
        hint: "compare `date -u` on both, and correct the clock, for example with NTP",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["ExpiredToken", "TokenRefreshRequired"])),
            (Azure, Phrase("Signature not valid in the specified time frame")),
        ],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the credentials have expired, or are not valid yet",
        hint: "log in again, or set new credentials",
    },
    KnownError {
        matchers: &[(S3, Codes(&["InvalidToken"])), (Minio, Codes(&["InvalidTokenId"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the store does not accept the session token",
        hint: "set all of AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN from one \
               session (AWS_TOKEN is ignored); long-term access keys have no token",
    },
    KnownError {
        matchers: &[(S3, Codes(&["InvalidAccessKeyId"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the store does not recognise the access key",
        hint: "check AWS_ACCESS_KEY_ID and the endpoint, and that the key is active; a \
               temporary key needs AWS_SESSION_TOKEN (AWS_TOKEN is ignored)",
    },
    KnownError {
        matchers: &[(S3, Codes(&["SignatureDoesNotMatch"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the signature does not match",
        hint: "copy the whole secret key again; if it is right, look for a proxy that changes the \
               path or a header, such as the port in Host",
    },
    KnownError {
        matchers: &[(S3, Phrase("headers present in the request which were not signed"))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the headers differ from those that were signed",
        hint: "a proxy in front of the store must forward all headers unchanged, and have its cache off",
    },
    KnownError {
        matchers: &[(Google, Phrase("Provided scope(s) are not authorized"))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the login's access scopes forbid the request, whatever its IAM roles allow",
        hint: "give the VM or node pool the access scope cloud-platform; the default is read-only",
    },
    KnownError {
        matchers: &[(Azure, Codes(&["KeyBasedAuthenticationNotPermitted"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the account does not allow Shared Key authorization",
        hint: "remove the account key, and log in with a managed identity, a service principal or \
               the Azure CLI",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["InvalidSecurity"])),
            (Azure, Codes(&["AuthenticationFailed", "InvalidAuthenticationInfo"])),
            (Google, Codes(&["AuthenticationRequired", "InvalidAuthentication"])),
        ],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the store does not accept the credentials",
        hint: "check that they are complete, have not expired or been revoked, and belong to this \
               account; if they do, look for a proxy that changes headers",
    },
    KnownError {
        matchers: &[(Azure, Codes(&["AuthorizationFailure", "AuthorizationSourceIPMismatch"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: "the store denied access to this host or these credentials",
        hint: "check the account's network rules, and the IP addresses and permissions that a SAS \
               token allows; Azurite also reports this for a wrong key",
    },
    KnownError {
        matchers: &[(
            Azure,
            Codes(&["AuthorizationPermissionMismatch", "UnauthorizedBlobOverwrite"]),
        )],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: DENIED,
        hint: "allow reading, writing and listing, for example with the role Storage Blob Data \
               Contributor",
    },
    // Endpoint and option errors.
    KnownError {
        matchers: &[
            (
                S3,
                Codes(&[
                    "PermanentRedirect",
                    "AuthorizationHeaderMalformed",
                    "IllegalLocationConstraintException",
                ]),
            ),
            (Http, Phrase("Received redirect without LOCATION")),
        ],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: WRONG_REGION,
        hint: "check the endpoint; on S3, set AWS_REGION or add ?aws_region=REGION to the URL, and \
               check the access key ID",
    },
    KnownError {
        matchers: &[(Alibaba, Codes(&["SecondLevelDomainForbidden"]))],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the store requires virtual-hosted-style requests, with the bucket in the host name",
        hint: "set the option aws_virtual_hosted_style_request=true, and then run `leaselock \
               doctor` to check whether this store can hold locks",
    },
    KnownError {
        matchers: &[
            (S3, Phrase("Content-MD5 OR x-amz-checksum")),
            (Minio, Codes(&["MissingContentMD5"])),
        ],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the bucket requires a checksum with every write, as Object Lock does",
        hint: "add ?aws_checksum_algorithm=sha256 to the URL",
    },
    KnownError {
        matchers: &[(S3, Codes(&["AccessControlListNotSupported"]))],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the bucket does not allow ACLs",
        hint: "remove the options aws_acl and aws_grant_…",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["InvalidBucketName"])),
            (Azure, Codes(&["InvalidResourceName"])),
            (Azure, Phrase("resource name length")),
        ],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the bucket or container name is invalid",
        hint: "correct the URL (s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX), or the \
               path of the endpoint",
    },
    KnownError {
        matchers: &[(Minio, Phrase("S3 API Requests must be made to API port"))],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the endpoint is the store's web console",
        hint: "use the port of its S3 API",
    },
    KnownError {
        matchers: &[(FakeGcs, Phrase("invalid uploadType"))],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the emulator lacks Google's XML API",
        hint: "test with a directory, memory:/// or an S3 emulator instead",
    },
    KnownError {
        matchers: &[
            (Azure, Codes(&["AccountRequiresHttps"])),
            (Google, Codes(&["SecureConnectionRequired"])),
            (Minio, Codes(&["XMinioInsecureClientRequest"])),
            (Http, Phrase("HTTP request to an HTTPS server")),
            (Http, Phrase("plain HTTP request was sent to HTTPS port")),
        ],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the endpoint requires TLS",
        hint: "use https:// in the endpoint",
    },
    KnownError {
        matchers: &[(Http, Phrase("407 Proxy Authentication Required"))],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the proxy requires a username and password",
        hint: "set them in HTTP_PROXY: `http://USER:PASSWORD@HOST:PORT`",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["NotImplemented"])),
            (Azure, Codes(&["ConditionHeadersNotSupported"])),
        ],
        retry_class: RetryClass::Permanent(UnfitStore),
        message: "the store does not support a request that locks need",
        hint: "run `leaselock doctor` to see what this store supports",
    },
    KnownError {
        matchers: &[(Google, Phrase("requires appendable objects"))],
        retry_class: RetryClass::Permanent(UnfitStore),
        message: "the bucket is zonal (Rapid), so it refuses ordinary uploads",
        hint: "keep the locks in a regional bucket",
    },
    KnownError {
        matchers: &[
            (S3, Codes(&["EntityTooLarge", "MetadataTooLarge"])),
            (Azure, Codes(&["RequestBodyTooLarge", "InvalidMetadata"])),
        ],
        retry_class: RetryClass::Permanent(ErrorKind::InvalidOptions),
        message: "the store refuses the size of the object, or its metadata",
        hint: "write a smaller object, and use short alphanumeric names for metadata",
    },
    // Generic codes.
    KnownError {
        matchers: &[
            (
                S3,
                Codes(&[
                    "InvalidArgument",
                    "InvalidRequest",
                    "InvalidStorageClass",
                    "InvalidTag",
                    "InvalidEncryptionAlgorithmError",
                    "KMS.*",
                ]),
            ),
            (Azure, Codes(&["InvalidHeaderValue", "UnsupportedHeader"])),
            (Google, Codes(&["MalformedHeaderValue"])),
        ],
        retry_class: RetryClass::Permanent(InvalidUrl),
        message: "the store refuses an option or a header",
        hint: "check the store options, such as encryption and checksums",
    },
    KnownError {
        matchers: &[(S3, Codes(&["AccessDenied"]))],
        retry_class: RetryClass::Permanent(PermissionDenied),
        message: DENIED,
        hint: "allow reading, writing and listing below the prefix; on S3, a policy that demands \
               encryption or an ACL needs the option aws_server_side_encryption or aws_acl, and \
               Requester Pays needs aws_request_payer=true",
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> Option<&'static KnownError> {
        let source = format!("Server returned non-2xx status code: {status} X: {body}").into();
        recognise(&object_store::Error::Generic { store: "S3", source })
    }

    #[test]
    fn no_row_is_hidden_by_an_earlier_one() {
        for known in KNOWN_ERRORS {
            for (_, matcher) in known.matchers {
                let bodies = match matcher {
                    Codes(codes) => {
                        codes.iter().map(|code| format!("<Code>{code}</Code>")).collect()
                    }
                    // A phrase usually arrives with a generic code, and must take precedence over
                    // it.
                    Phrase(phrase) => vec![
                        format!("<Code>InvalidRequest</Code>{phrase}"),
                        format!("<Code>AccessDenied</Code>{phrase}"),
                    ],
                };
                for body in bodies {
                    assert_eq!(answer(400, &body).unwrap().hint, known.hint, "{body}");
                }
            }
        }
    }

    #[test]
    fn status_that_asks_for_a_retry_overrules_a_permanent_code() {
        let body = "<Code>InsufficientQuota</Code>";
        assert_eq!(answer(403, body).unwrap().retry_class, RetryClass::Full);
        assert!(answer(429, body).is_none());
    }

    #[test]
    fn bad_request_is_permanent_only_if_it_has_a_code() {
        let unknown = answer(400, "<Code>Unheard</Code>").unwrap();
        assert_eq!(unknown.retry_class, RetryClass::Permanent(PermissionDenied));
        assert!(answer(400, "Bad Request").is_none());
        // S3 returns this if the request was corrupted in transit.
        assert_eq!(
            answer(400, "<Code>BadRequest</Code>").unwrap().retry_class,
            RetryClass::Transient
        );
        assert!(answer(409, "<Code>Unheard</Code>").is_none());
    }

    #[test]
    fn answer_of_a_token_service_is_not_the_stores() {
        let ours =
            Error::new(ErrorKind::Unavailable, "no keys").caused_by("<Code>AccessDenied</Code>");
        let error = object_store::Error::Generic { store: "credentials", source: ours.into() };
        assert!(recognise(&error).is_none());
    }
}
