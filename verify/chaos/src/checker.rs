//! The server that workers report to. Like a service protected by a lock, it accepts or refuses
//! work based on the fencing token.
//!
//! A worker sends one request per line, and gets `accepted` or `refused` in reply:
//!
//! - `enter STORE SECTION USER TOKEN PID STARTED`, followed by the second lock's token, if any
//! - `work`
//! - `leave`
//!
//! Closing the connection also counts as leaving.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use crate::clock;
use crate::section::{Section, Verdict};
use crate::store_run::{Entry, StoreRun};

/// Maximum number of open connections. There are never this many workers.
const MAX_CONNECTIONS: usize = 500;

#[derive(Debug)]
struct Shared {
    stores: Vec<Arc<StoreRun>>,
    over: AtomicBool,
    connections: Mutex<BTreeMap<u64, TcpStream>>,
}

/// A handle to the running server. Dropping it stops the server.
#[derive(Debug)]
pub(crate) struct Checker {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: Option<JoinHandle<()>>,
}

impl Checker {
    /// Starts the server on a free loopback port.
    pub(crate) fn start(stores: Vec<Arc<StoreRun>>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            stores,
            over: AtomicBool::new(false),
            connections: Mutex::default(),
        });
        let accepting = std::thread::spawn({
            let shared = Arc::clone(&shared);
            move || accept(&listener, &shared)
        });
        Ok(Self { address, shared, accepting: Some(accepting) })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Checker {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::SeqCst);
        for connection in self.shared.connections().values() {
            let _ = connection.shutdown(Shutdown::Both);
        }
        // Connect once to unblock `accept`.
        drop(TcpStream::connect(self.address));
        if let Some(accepting) = self.accepting.take() {
            let _ = accepting.join();
        }
    }
}

impl Shared {
    fn connections(&self) -> MutexGuard<'_, BTreeMap<u64, TcpStream>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    std::thread::scope(|scope| {
        for number in 0_u64.. {
            let Ok((stream, _)) = listener.accept() else { continue };
            if shared.over.load(Ordering::SeqCst) {
                return;
            }
            let Ok(copy) = stream.try_clone() else { continue };
            let mut connections = shared.connections();
            if connections.len() >= MAX_CONNECTIONS {
                continue;
            }
            connections.insert(number, copy);
            drop(connections);
            scope.spawn(move || {
                serve(stream, &shared.stores);
                shared.connections().remove(&number);
            });
        }
    });
}

/// A worker that has entered a section.
#[derive(Clone, Copy)]
struct Worker<'a> {
    store: &'a StoreRun,
    section: usize,
    user: usize,
    token: u64,
}

impl<'a> Worker<'a> {
    /// Locks and returns the worker's section, if the worker is still inside it.
    fn section(&self) -> Option<MutexGuard<'a, Section>> {
        self.store.inside(self.section, self.user, self.token)
    }
}

fn serve(stream: TcpStream, stores: &[Arc<StoreRun>]) {
    let _ = stream.set_nodelay(true);
    let mut reader = BufReader::new(stream);
    let mut worker = None;
    let mut line = String::new();
    // Treat a read error like a closed connection.
    while reader.read_line(&mut line).is_ok_and(|read| read > 0) {
        let Some(verdict) = judge(line.trim_end(), &mut worker, stores) else { break };
        line.clear();
        let answer: &[u8] = match verdict {
            Verdict::Accepted => b"accepted\n",
            Verdict::Refused => b"refused\n",
        };
        if reader.get_mut().write_all(answer).is_err() {
            break;
        }
    }
    if let Some(worker) = worker
        && let Some(mut section) = worker.section()
    {
        section.leave(worker.user);
    }
}

/// Handles one request line. Returns `None` if the request is invalid.
fn judge<'a>(
    line: &str,
    worker: &mut Option<Worker<'a>>,
    stores: &'a [Arc<StoreRun>],
) -> Option<Verdict> {
    let words: Vec<_> = line.split(' ').collect();
    match (words.as_slice(), *worker) {
        (["enter", store, section, user, token, pid, started, second @ ..], None) => {
            let store = stores.get(store.parse::<usize>().ok()?)?;
            let (section, user) = (section.parse().ok()?, user.parse().ok()?);
            let (token, pid, started) =
                (token.parse().ok()?, pid.parse().ok()?, started.parse().ok()?);
            let second = second.first().and_then(|second| second.parse().ok());
            let verdict = store.enter(&Entry { section, user, token, second, pid, started });
            if verdict == Verdict::Accepted {
                *worker = Some(Worker { store, section, user, token });
            }
            Some(verdict)
        }
        (["work"], Some(worker)) => Some(
            worker.section().map_or(Verdict::Refused, |mut it| it.work(worker.user, worker.store)),
        ),
        (["leave"], Some(worker)) => {
            if let Some(mut section) = worker.section() {
                section.finish(worker.user, clock::now());
            }
            Some(Verdict::Accepted)
        }
        _ => None,
    }
}
