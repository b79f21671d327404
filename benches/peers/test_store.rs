//! The object stores used in the comparison.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use leaselock_directory::DirectoryStore;
use object_store::ObjectStore;
use object_store::memory::InMemory;

/// An object store on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestStore {
    Memory,
    File,
    /// An emulator, identified by its name in `localstack/`.
    Emulator(String),
    /// ministack behind a `fault-proxy`, identified by the proxy's name in `benches/run.sh`.
    Delayed(String),
}

impl TestStore {
    /// Returns the stores that several processes can share, excluding the delayed ones.
    pub fn shared() -> Vec<Self> {
        let emulators = ["ministack", "minio", "azurite", "gcs"];
        let emulators = emulators.map(|name| Self::Emulator(name.to_owned()));
        [Self::File].into_iter().chain(emulators).collect()
    }

    pub fn is_available(&self) -> bool {
        self.url().is_ok()
    }

    /// Returns the URL that leaselock uses to open this store.
    pub fn url(&self) -> Result<String> {
        match self {
            Self::Memory => Ok("memory:///".to_owned()),
            Self::File => {
                let root = std::env::var("PEERS_DIRECTORY").context("PEERS_DIRECTORY")?;
                std::fs::create_dir_all(&root)?;
                let root = url::Url::from_directory_path(&root).ok().context("not absolute")?;
                Ok(root.to_string())
            }
            Self::Emulator(name) => {
                let variable = format!("LEASELOCK_TEST_{}", name.to_uppercase());
                std::env::var(&variable).context(variable)
            }
            Self::Delayed(name) => {
                let variable = format!("PEERS_DELAYED_{}", name.to_uppercase());
                std::env::var(&variable).context(variable)
            }
        }
    }

    /// Returns the address of this store's proxy as IP:PORT, if it has one.
    pub fn proxy(&self) -> Option<String> {
        let Self::Delayed(_) = self else { return None };
        let url = url::Url::parse(&self.url().ok()?).ok()?;
        let (_, endpoint) = url.query_pairs().find(|(name, _)| name == "aws_endpoint")?;
        endpoint.strip_prefix("http://").map(str::to_owned)
    }

    /// Opens the object store directly, bypassing leaselock.
    pub fn objects(&self) -> Result<Arc<dyn ObjectStore>> {
        match self {
            Self::Memory => Ok(Arc::new(InMemory::new())),
            Self::File => {
                let root = url::Url::parse(&self.url()?)?;
                let root = root.to_file_path().ok().context("not a directory")?;
                Ok(Arc::new(DirectoryStore::create(root)?))
            }
            Self::Emulator(_) | Self::Delayed(_) => {
                let mut url = url::Url::parse(&self.url()?)?;
                let options: Vec<(String, String)> = url.query_pairs().into_owned().collect();
                url.set_query(None);
                Ok(object_store::parse_url_opts(&url, options)?.0.into())
            }
        }
    }
}

impl fmt::Display for TestStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("memory"),
            Self::File => f.write_str("file"),
            Self::Emulator(name) => f.write_str(name),
            Self::Delayed(name) => write!(f, "delayed-{name}"),
        }
    }
}

impl FromStr for TestStore {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        if let Some(name) = text.strip_prefix("delayed-") {
            return Ok(Self::Delayed(name.to_owned()));
        }
        match Self::shared()
            .into_iter()
            .chain([Self::Memory])
            .find(|store| store.to_string() == text)
        {
            Some(store) => Ok(store),
            None => bail!("unknown store {text}"),
        }
    }
}
