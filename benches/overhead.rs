//! The time that the library adds to the requests of its store:
//! `cargo run --profile bench --example overhead -- [STORE-URL …]`. A bucket needs `--features clouds`.
//!
//! Compares cycles of acquire and release with raw conditional requests. A warm cycle uses a lock that this
//! store handle used before, and a cold cycle a lock of another handle. Both run on the library's thread and
//! with `TaskRuntime::Current`, which saves two thread changes for each request. All cases run in turn in
//! each round, so that load on the host affects them equally. Prints medians.
//!
//! For a directory it also prints the part of a warm cycle that the directory's own calls take.
//! `python/benches/cycle.py` reads the third line of the output.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::stream::BoxStream;
use leaselock::directory::DirectoryStore;
use leaselock::{Store, TaskRuntime};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, UpdateVersion,
};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let mut urls: Vec<String> = std::env::args().skip(1).collect();
    let rounds = if cfg!(debug_assertions) { 20 } else { 300 };
    if urls.is_empty() {
        urls = vec!["memory:///".to_owned(), format!("file://{}", directory.path().display())];
    }
    println!(
        "medians of {rounds}; ratios to raw requests: on the library's thread, on the caller's"
    );
    let columns = ["2 PUT", "warm", "library", "caller", "GET+2 PUT", "cold", "library", "caller"];
    print_row("", &columns.map(str::to_owned));
    for url in urls {
        measure(&url, rounds).await?;
        if let Some(root) = url.strip_prefix("file://") {
            measure_directory(DirectoryStore::open(root)?, rounds).await?;
        }
    }
    Ok(())
}

async fn measure(url: &str, rounds: usize) -> Result<(), Error> {
    let (objects, prefix) = raw(url)?;
    let memory = url.starts_with("memory");
    let open = || {
        if memory {
            Store::from_object_store(Arc::clone(&objects))
        } else {
            Store::builder(url).prefix("overhead")
        }
    };
    let store = open().check_preconditions(false).open().await?;
    let current = open().check_preconditions(false).runtime(TaskRuntime::Current).open().await?;
    let other = open().check_preconditions(false).open().await?;
    let key: Path = prefix.parts().chain(Path::from("overhead/raw").parts()).collect();
    let mut version = put(&objects, &key, PutMode::Create).await?;
    let mut times: [Vec<Duration>; 6] = Default::default();
    store.lock("x").acquire().await?.release().await?;
    current.lock("y").acquire().await?.release().await?;
    for round in 0..rounds + 10 {
        let began = Instant::now();
        version = put(&objects, &key, PutMode::Update(version)).await?;
        version = put(&objects, &key, PutMode::Update(version)).await?;
        let two_puts = Instant::now() - began;

        let warm = cycle(&store, "x").await?;
        let warm_current = cycle(&current, "y").await?;

        let began = Instant::now();
        objects.get(&key).await?.bytes().await?;
        version = put(&objects, &key, PutMode::Update(version)).await?;
        version = put(&objects, &key, PutMode::Update(version)).await?;
        let get_and_puts = Instant::now() - began;

        // Another handle creates the records, so `store` and `current` have not read them before.
        let [name, name_current] = ["cold", "current"].map(|mode| format!("{mode}/{round}"));
        cycle(&other, &name).await?;
        let cold = cycle(&store, &name).await?;
        cycle(&other, &name_current).await?;
        let cold_current = cycle(&current, &name_current).await?;
        if round >= 10 {
            let measured = [two_puts, warm, warm_current, get_and_puts, cold, cold_current];
            for (times, time) in times.iter_mut().zip(measured) {
                times.push(time);
            }
        }
    }
    objects.delete(&key).await?;
    let [two_puts, warm, warm_current, get_and_puts, cold, cold_current] = times.map(median);
    let name = url.split('?').next().unwrap_or(url);
    let over =
        |time: Duration, raw: Duration| format!("{:.2}", time.as_secs_f64() / raw.as_secs_f64());
    let time = |time: Duration| format!("{time:.1?}");
    let row = [
        time(two_puts),
        time(warm),
        over(warm, two_puts),
        over(warm_current, two_puts),
        time(get_and_puts),
        time(cold),
        over(cold, get_and_puts),
        over(cold_current, get_and_puts),
    ];
    print_row(name, &row);
    Ok(())
}

/// The part of a warm cycle, and of two raw writes, that the directory's own calls take.
async fn measure_directory(directory: DirectoryStore, rounds: usize) -> Result<(), Error> {
    let timed = Arc::new(Timed { inner: directory, write_nanos: AtomicU64::new(0) });
    let objects: Arc<dyn ObjectStore> = timed.clone();
    let store = Store::from_object_store(Arc::clone(&objects)).prefix("overhead");
    let store = store.check_preconditions(false).runtime(TaskRuntime::Current).open().await?;
    let key = Path::from("overhead/directory");
    let mut version = put(&objects, &key, PutMode::Create).await?;
    cycle(&store, "directory").await?;
    timed.take_time();
    let mut times: [Vec<Duration>; 4] = Default::default();
    for _ in 0..rounds {
        let began = Instant::now();
        version = put(&objects, &key, PutMode::Update(version)).await?;
        version = put(&objects, &key, PutMode::Update(version)).await?;
        let raw = [Instant::now() - began, timed.take_time()];
        let cycle = [cycle(&store, "directory").await?, timed.take_time()];
        for (times, time) in times.iter_mut().zip(raw.into_iter().chain(cycle)) {
            times.push(time);
        }
    }
    objects.delete(&key).await?;
    let [raw, in_raw, cycle, in_cycle] = times.map(|times| median(times).as_micros());
    println!(
        "  two raw writes take {raw} µs, {in_raw} of it in the directory's calls; \
         a warm cycle {cycle} µs, {in_cycle} of it"
    );
    Ok(())
}

/// A directory that sums up the time of its writes.
#[derive(Debug)]
struct Timed {
    inner: DirectoryStore,
    write_nanos: AtomicU64,
}

impl Timed {
    fn take_time(&self) -> Duration {
        Duration::from_nanos(self.write_nanos.swap(0, Ordering::Relaxed))
    }
}

impl fmt::Display for Timed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Timed {
    async fn put_opts(
        &self,
        path: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        let began = Instant::now();
        let result = self.inner.put_opts(path, body, options).await;
        let nanos = u64::try_from((Instant::now() - began).as_nanos()).unwrap_or(u64::MAX);
        self.write_nanos.fetch_add(nanos, Ordering::Relaxed);
        result
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        self.inner.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        self.inner.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(
        &self,
        from: &Path,
        to: &Path,
        options: CopyOptions,
    ) -> object_store::Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// The time to acquire and release a free lock.
async fn cycle(store: &Store, lock: &str) -> Result<Duration, Error> {
    let began = Instant::now();
    store.lock(lock).acquire().await?.release().await?;
    Ok(Instant::now() - began)
}

fn print_row(name: &str, row: &[String; 8]) {
    let row: String = row.iter().map(|cell| format!(" {cell:>9}")).collect();
    println!("{name:<24.24}{row}");
}

fn raw(url: &str) -> Result<(Arc<dyn ObjectStore>, Path), Error> {
    let url = url::Url::parse(url)?;
    if url.scheme() == "file" {
        let root = url.to_file_path().map_err(|()| "not a directory of this machine")?;
        return Ok((Arc::new(DirectoryStore::open(root)?), Path::default()));
    }
    let options: Vec<(String, String)> = url.query_pairs().into_owned().collect();
    let mut bare = url;
    bare.set_query(None);
    // For TLS. An error means that the process has a provider already.
    #[cfg(feature = "clouds")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (objects, prefix) = object_store::parse_url_opts(&bare, options)?;
    Ok((objects.into(), prefix))
}

async fn put(
    objects: &Arc<dyn ObjectStore>,
    key: &Path,
    mode: PutMode,
) -> Result<UpdateVersion, Error> {
    static NUMBER: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    // As large as a record with a full history.
    let body = PutPayload::from(format!("{number:0>3500}"));
    let options = PutOptions { mode, ..PutOptions::default() };
    let result = objects.put_opts(key, body, options).await?;
    Ok(UpdateVersion { e_tag: result.e_tag, version: result.version })
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}
