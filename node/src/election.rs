//! [`Election`]: the ways to see who leads. A campaign is the acquisition of a [`Lock`].

use std::rc::Rc;
use std::task::Poll;

use futures::StreamExt;
use futures::future::poll_fn;
use futures::stream::LocalBoxStream;
use leaselock::election::Leader;
use napi_derive::napi;

use crate::call::Call;
use crate::lock::Lock;
use crate::store::Store;
use crate::thread::Owned;
use crate::{errors, options};

/// An election of the library, with the options of this candidate.
#[napi]
pub struct Election {
    election: leaselock::election::Election,
}

#[napi]
impl Election {
    /// `options` is the JSON text of the options that every primitive takes.
    #[napi(constructor, catch_unwind)]
    pub fn new(store: &Store, name: String, options: String) -> napi::Result<Self> {
        Ok(Self { election: store.inner.election(name).options(options::lease_options(&options)?) })
    }

    /// The lock whose holder leads.
    #[napi(catch_unwind)]
    pub fn lock(&self) -> Lock {
        Lock::of_election(self.election.clone())
    }

    /// Results in the JSON text of the leader, or of null.
    #[napi(catch_unwind)]
    pub fn leader(&self) -> Call {
        let election = self.election.clone();
        Call::reporting(async move { election.leader().await })
    }

    /// Begins to poll the record.
    #[napi(catch_unwind)]
    pub fn observe(&self) -> Observer {
        Observer { changes: Rc::new(Owned::new(self.election.observe().boxed_local())) }
    }
}

type Changes = LocalBoxStream<'static, leaselock::Result<Option<Leader>>>;

/// The changes of leader. The library polls for as long as their stream exists.
#[napi]
pub struct Observer {
    changes: Rc<Owned<Changes>>,
}

#[napi]
impl Observer {
    /// Results in the JSON text of the next leader or of null, and at the end in no text.
    #[napi(catch_unwind)]
    pub fn change(&self) -> Call {
        let changes = Rc::clone(&self.changes);
        let next = poll_fn(move |context| {
            changes.with(|stream| stream.poll_next_unpin(context)).unwrap_or(Poll::Ready(None))
        });
        Call::new(async move {
            let change = next.await.transpose().map_err(errors::from_library)?;
            change.map(|leader| errors::to_json(&leader)).transpose()
        })
    }

    /// Stops the polling, without waiting for the garbage collector.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.changes.take());
    }
}
