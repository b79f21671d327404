//! [`Election`] reports who the leader is. Campaigning is done by acquiring a [`Lock`].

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

/// A library election, configured with this candidate's options.
#[napi]
pub struct Election {
    election: leaselock::election::Election,
}

#[napi]
impl Election {
    /// Creates the handle. `options` is JSON for the options common to all primitives.
    #[napi(constructor, catch_unwind)]
    pub fn new(store: &Store, name: String, options: String) -> napi::Result<Self> {
        Ok(Self { election: store.inner.election(name).options(options::lease_options(&options)?) })
    }

    /// Returns the lock whose holder is the leader.
    #[napi(catch_unwind)]
    pub fn lock(&self) -> Lock {
        Lock::of_election(self.election.clone())
    }

    /// Resolves to the current leader as JSON, which is `"null"` if there is none.
    #[napi(catch_unwind)]
    pub fn leader(&self) -> Call {
        let election = self.election.clone();
        Call::reporting(async move { election.leader().await })
    }

    /// Starts polling the election's record for leader changes.
    #[napi(catch_unwind)]
    pub fn observe(&self) -> Observer {
        Observer { changes: Rc::new(Owned::new(self.election.observe().boxed_local())) }
    }
}

type Changes = LocalBoxStream<'static, leaselock::Result<Option<Leader>>>;

/// A stream of leader changes. The library keeps polling for as long as the stream exists.
#[napi]
pub struct Observer {
    changes: Rc<Owned<Changes>>,
}

#[napi]
impl Observer {
    /// Resolves to the next leader as JSON, which is `"null"` if there is no leader. Once the
    /// stream has ended, resolves to `None` instead.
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

    /// Stops polling now, rather than waiting for the garbage collector.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.changes.take());
    }
}
