//! The [`Clock`] that the library uses in the simulation.
//!
//! It reads its host's simulated clocks. Sleeps register with the world, and take no real time.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading};

use crate::clock::fixed_reading;
use crate::world::{Shared, lock};

/// One process's view of its host's clocks.
#[derive(Clone)]
pub(crate) struct SimClock {
    pub(crate) world: Shared,
    pub(crate) process: usize,
}

impl std::fmt::Debug for SimClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimClock({})", self.process)
    }
}

impl Clock for SimClock {
    fn now(&self) -> ClockReading {
        fixed_reading().unwrap_or_else(|| lock(&self.world).read_clock(self.process))
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        Box::pin(Sleep { clock: self.clone(), until, number: None })
    }
}

impl SimClock {
    /// Sleeps for `time`, as measured by this clock.
    pub(crate) fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.now().boot.plus(time))
    }

    pub(crate) fn shared(&self) -> Arc<dyn Clock> {
        Arc::new(self.clone())
    }
}

struct Sleep {
    clock: SimClock,
    until: BootTime,
    number: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let (process, until) = (self.clock.process, self.until);
        let mut world = lock(&self.clock.world);
        if world.read_clock(process).boot >= until {
            return Poll::Ready(());
        }
        let number = world.sleep(process, until, self.number, context.waker());
        drop(world);
        self.number = Some(number);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let waker =
                lock(&self.clock.world).cancel_sleep(self.clock.process, self.until, number);
            // This may be a task's last reference, so it must not drop while the world is locked.
            drop(waker);
        }
    }
}
