//! Runs two writers on the same object, in every possible interleaving of their file operations.

use std::sync::mpsc::channel;
use std::thread;

use object_store::path::Path;
use object_store::{Error, GetOptions, PutMode, Result, UpdateVersion};
use tempfile::TempDir;

use crate::DirectoryStore;
use crate::pauses::{PAUSES, PausedThread, pause_point};

#[derive(Clone, Debug, PartialEq)]
enum Act {
    Create,
    /// A conditional update that expects the object's initial version.
    Update,
    Overwrite,
    Delete,
}

struct World {
    _directory: TempDir,
    store: DirectoryStore,
    first: Option<String>,
}

const BODIES: [&str; 2] = ["of the first writer", "of the second writer"];

impl World {
    fn new(exists: bool) -> Self {
        // Prefer an in-memory file system, where syncing is free.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let store = DirectoryStore::open(directory.path()).unwrap();
        let mut world = Self { _directory: directory, store, first: None };
        world.first = exists.then(|| world.put("old", PutMode::Create).unwrap());
        world
    }

    fn put(&self, body: &str, mode: PutMode) -> Result<String> {
        let put = self.store.0.put(&path(), body.to_owned().into(), &mode.into(), &|| true);
        put.map(|put| put.e_tag.unwrap())
    }

    fn act(&self, act: &Act, body: &str) -> Result<()> {
        let mode = match act {
            Act::Delete => return self.store.0.delete(path(), &|| true).map(drop),
            Act::Create => PutMode::Create,
            Act::Overwrite => PutMode::Overwrite,
            Act::Update => {
                PutMode::Update(UpdateVersion { e_tag: self.first.clone(), version: None })
            }
        };
        self.put(body, mode).map(drop)
    }

    /// Reads the object's body, or returns `None` if it doesn't exist. Panics on any other error.
    fn body(&self) -> Option<String> {
        match self.store.0.get(&path(), &GetOptions::default()) {
            Ok(got) => {
                let body = futures::executor::block_on(got.bytes()).unwrap();
                Some(String::from_utf8(body.to_vec()).unwrap())
            }
            Err(Error::NotFound { .. }) => None,
            Err(error) => panic!("{error}"),
        }
    }
}

fn path() -> Path {
    Path::from("x.lock")
}

/// Runs both writers in one interleaving. Whenever both can proceed, the next element of `choices`
/// selects which one does. If `choices` runs out, it's extended with zeros.
fn run(world: &World, acts: &[Act; 2], choices: &mut Vec<usize>) -> [Result<()>; 2] {
    thread::scope(|scope| {
        let writers = [0, 1].map(|at| {
            let ((paused, pauses), (resume_sender, resume)) = (channel(), channel());
            let work = move || {
                PAUSES.set(Some(PausedThread { paused, resume }));
                pause_point();
                let result = world.act(&acts[at], BODIES[at]);
                PAUSES.take();
                result
            };
            (scope.spawn(work), pauses, resume_sender)
        });
        let mut running = vec![0, 1];
        running.retain(|at| writers[*at].1.recv().is_ok());
        let mut step = 0;
        while !running.is_empty() {
            let chosen = if let [_, _] = running[..] {
                if step == choices.len() {
                    choices.push(0);
                }
                step += 1;
                choices[step - 1]
            } else {
                0
            };
            let writer = running[chosen];
            writers[writer].2.send(()).unwrap();
            // A writer closes its channel when it finishes.
            if writers[writer].1.recv().is_err() {
                running.remove(chosen);
            }
            let body = world.body();
            assert!(body.is_none_or(|body| body == "old" || BODIES.contains(&body.as_str())));
        }
        writers.map(|writer| writer.0.join().unwrap())
    })
}

/// Runs both writers in every interleaving. After each, calls `check` with which writers succeeded
/// and the object's final body.
fn in_every_order(acts: [Act; 2], exists: bool, check: impl Fn([bool; 2], Option<&str>)) {
    let mut choices = Vec::new();
    let mut orders = 0;
    loop {
        let world = World::new(exists);
        let ended = run(&world, &acts, &mut choices);
        for error in ended.iter().filter_map(|ended| ended.as_ref().err()) {
            let is_refusal = matches!(
                error,
                Error::AlreadyExists { .. } | Error::Precondition { .. } | Error::NotFound { .. }
            );
            assert!(is_refusal, "{acts:?} in the order {choices:?}: {error}");
        }
        let won = [ended[0].is_ok(), ended[1].is_ok()];
        check(won, world.body().as_deref());
        // Whatever the two writers left behind must not block the next write.
        world.put("next", PutMode::Overwrite).unwrap();
        assert_eq!(world.body().as_deref(), Some("next"));
        orders += 1;
        while choices.last() == Some(&1) {
            choices.pop();
        }
        let is_last = choices.is_empty() || (choices.len() == 1 && acts[0] == acts[1]);
        if is_last {
            // If both writers do the same thing, it doesn't matter which one starts.
            break;
        }
        choices.last_mut().into_iter().for_each(|last| *last = 1);
    }
    assert!(orders > 5, "only {orders} orders: the writers never met");
}

#[test]
fn one_of_two_updates_wins() {
    in_every_order([Act::Update, Act::Update], true, |won, body| {
        assert!(won[0] != won[1]);
        assert_eq!(body, Some(BODIES[usize::from(won[1])]));
    });
}

#[test]
fn one_of_two_creates_wins() {
    in_every_order([Act::Create, Act::Create], false, |won, body| {
        assert!(won[0] != won[1]);
        assert_eq!(body, Some(BODIES[usize::from(won[1])]));
    });
}

#[test]
fn deleted_object_cannot_be_updated() {
    in_every_order([Act::Update, Act::Delete], true, |won, body| {
        assert!(won[0] || won[1]);
        assert_eq!(body, (!won[1]).then_some(BODIES[0]));
    });
}

#[test]
fn recreated_object_exists() {
    in_every_order([Act::Create, Act::Delete], true, |won, body| {
        assert!(won[1]);
        assert_eq!(body, won[0].then_some(BODIES[0]));
    });
}

#[test]
fn object_that_two_writers_overwrite_holds_one_body() {
    in_every_order([Act::Overwrite, Act::Overwrite], true, |won, body| {
        assert_eq!(won, [true, true]);
        assert!(BODIES.map(Some).contains(&body));
    });
}

#[test]
#[ignore = "slow"]
fn overwritten_object_holds_the_body_or_is_deleted() {
    in_every_order([Act::Overwrite, Act::Delete], true, |won, body| {
        assert!(won[0]);
        assert!(body.is_none_or(|body| body == BODIES[0]));
    });
}

/// sshfs 3.7.3 can omit a file that is being renamed from a listing, and then serve that listing
/// again from its cache. With a busy concurrent writer, 4 of 2,016 reads wrongly reported the
/// object as deleted.
#[test]
fn share_that_repeats_an_incomplete_listing_hides_no_object() {
    use std::fs;

    use crate::file_system::FileSystem;
    use crate::object::DirectoryObject;

    let directory = tempfile::tempdir().unwrap();
    let tag = "0".repeat(32);
    fs::write(directory.path().join(format!("v.{tag}")), "").unwrap();
    let file_system = FileSystem { is_local: false, mount: "fuse.sshfs host:/srv".to_owned() };
    let object = DirectoryObject { path: directory.path().to_owned(), file_system: &file_system };
    assert_eq!(object.observe().unwrap().unwrap().current(), None, "it never gets a reference");

    let (paused, listings) = channel();
    let (go_on, resume) = channel();
    let observed = thread::scope(|scope| {
        let reader = scope.spawn(|| {
            PAUSES.set(Some(PausedThread { paused, resume }));
            let observed = object.observe();
            PAUSES.set(None);
            observed
        });
        for (listing, ()) in listings.iter().enumerate() {
            if listing == 5 {
                fs::write(directory.path().join(format!("now.{tag}")), "").unwrap();
            }
            go_on.send(()).unwrap();
        }
        reader.join().unwrap()
    });
    assert!(observed.unwrap().unwrap().current().is_some());
}
