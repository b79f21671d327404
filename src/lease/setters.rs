//! The methods that set options, each written and documented once.
//!
//! They are macros and not a trait, so that users find them among the methods of each type, and
//! need no import. Each macro takes the beginning of a statement for the examples, such as
//! `let lock = store.lock("etl/nightly")`, and expects a method `options_mut`.

use crate::lease::options::LockOptions;

/// Defines methods that each set the option of their name, and that end their documentation with an
/// example.
///
/// `ttl(ttl: Duration) = Some(ttl), as in "TEN_SECONDS";` assigns `Some(ttl)` to the field `ttl`,
/// and shows the call `.ttl(TEN_SECONDS)`.
macro_rules! setters {
    ($example:literal; $(
        $(#[$doc:meta])+
        $name:ident($argument:ident: $kind:ty) = $value:expr, as in $sample:literal;
    )+) => {$(
        $(#[$doc])+
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use leaselock::{Payload, PollPolicy, Store, quorum::Quorum};
        /// # fn example(store: Store, quorum: Quorum) -> leaselock::Result<()> {
        #[doc = concat!($example, ".", stringify!($name), "(", $sample, ");")]
        /// # Ok(())
        /// # }
        /// ```
        #[must_use = "it returns the changed value"]
        pub fn $name(mut self, $argument: $kind) -> Self {
            self.options_mut().$name = $value;
            self
        }
    )+};
}

/// Defines the setters that every primitive has.
macro_rules! common_setters {
    ($example:literal) => {
        $crate::lease::setters::setters! {
            $example;

            /// The time to live (TTL), which is how long the lease lasts without renewal: 1 s to 24
            /// h, rounded to milliseconds. Default: 30 s.
            ///
            /// A crashed holder blocks others for about this long. A shorter TTL costs more
            /// requests, and survives only shorter outages.
            ttl(ttl: std::time::Duration) = Some(ttl), as in "Duration::from_secs(10)";

            /// A label for the record, at most 128 bytes. It shows others who holds the lease or
            /// waits for it.
            owner(label: impl Into<String>) = Some(label.into()), as in r#""worker-7""#;

            /// Free text for the record, at most 1,024 bytes. Among more than four readers or holders
            /// of permits, one that had to wait has no note, and a long label is cut.
            note(text: impl Into<String>) = Some(text.into()), as in r#""batch of 12 May""#;

            /// Whether the store's clock may prove that another holder's lease has expired, if this
            /// host's clock agrees. On by default. Turn it off if both could be wrong together, as
            /// when they have the same NTP server.
            ///
            /// Without it, a waiter first has to observe a crashed holder's lease for a whole TTL,
            /// and a caller of `once` treats every result as valid, whatever its retention. The
            /// [`Store`](crate::Store) also stops removing dead waiters from queues.
            /// [`prune`](crate::Store::prune) does that, and always uses the store's clock.
            store_clock(on: bool) = on, as in "false";
        }
    };
}

/// Defines the other setters, which only a `Lock` and `LockOptions` have.
macro_rules! further_setters {
    ($example:literal) => {
        /// Joins the lock's queue as soon as another process is in the way, so that waiters are
        /// served in order of arrival (FIFO). Readers, writers and permits always do.
        ///
        /// Without this option, a waiter first only polls, which is cheaper if it is the only one.
        /// It joins the same queue once it notices competitors, or has waited for half of its TTL.
        ///
        /// A place in the queue is a small object that the waiter creates, renews and deletes, so a
        /// fair waiter needs list and delete permissions. A waiter that is killed delays the others
        /// by about its TTL, and at most by about a minute.
        ///
        /// ```
        /// # fn example(store: leaselock::Store) {
        #[doc = concat!($example, ".fair();")]
        /// # }
        /// ```
        #[must_use = "it returns the changed value"]
        pub fn fair(mut self) -> Self {
            self.options_mut().fair = true;
            self
        }

        $crate::lease::setters::setters! {
            $example;

            /// How often the library renews the lease. Default: a third of the TTL. An interval
            /// that does not fit the TTL is refused at the acquisition.
            renew_every(interval: std::time::Duration) = Some(interval),
                as in "Duration::from_secs(5)";

            /// Whether the library renews the lease in the background. On by default. Turn it off
            /// for functions whose threads freeze between calls, and call
            /// [`LockGuard::renew`](crate::LockGuard::renew).
            auto_renew(on: bool) = on, as in "false";

            /// The maximum hold time, at least 1 ms. The lease is lost then, even if it could be
            /// renewed: a hung job does not block others forever.
            ///
            /// The lock is not released at the limit, because the work may still be running. Others
            /// get it when the lease expires, up to a TTL later, as after a crash.
            max_hold(limit: std::time::Duration) = Some(limit), as in "Duration::from_secs(3600)";

            /// A payload to set with the acquisition. Without one, the payload in the record stays.
            payload(payload: proto::record::Payload) = Some(payload),
                as in r#"Payload::from_json_str("[10, 20]")?"#;

            /// Whether a release hands the lock to the next waiter in this process without a
            /// request. On by default.
            ///
            /// It serves waiters with the same options, and gives each its own token. The record
            /// names their process and owner, but shows only the first token. After six round trips
            /// to the store, or sooner if other hosts queue, the lock is released there, so that
            /// they get it. This takes 0.5 to 5 s.
            ///
            /// Only a plain lock is ever handed off, and not if it is fair, lacks
            /// [`auto_renew`](Self::auto_renew), or has a payload or a maximum hold.
            local_handoff(on: bool) = on, as in "false";

            /// Whether a waiter may join the lock's queue. On by default.
            ///
            /// Turn it off for a standby that may wait for months, and whose turn does not matter.
            /// It then only polls, which saves the three writes in each TTL that keep a place in the
            /// queue. Those who do join come first, so it may never get a lock that is contended.
            queue(on: bool) = on, as in "false";

            /// How often a waiter polls. `PollPolicy::fast()` suits a lock that is held for
            /// milliseconds, and `PollPolicy::new().max_interval(…)` one that is held for hours.
            polling(polling: proto::lease::PollPolicy) = polling,
                as in "PollPolicy::fast()";
        }

        /// Asks `is_dead` about each holder of a busy lock, also in this process. `true` ends that
        /// lease immediately. **A wrong `true` causes two holders**: return `false` after an error,
        /// and for an unknown holder.
        ///
        /// If the holders leave room, it is also asked about the first waiter that is ahead, whose
        /// `token` and `renewals` are 0, and whose times are those of its wait. `true` removes that waiter from the queue.
        ///
        /// A wait asks after 0.25 s, and then at intervals that double up to 30 s. A call that does
        /// not wait asks once. The future must not block. It is dropped after 30 s, or at the end
        /// of the wait.
        ///
        /// Name the job in [`owner`](Self::owner). Identify the holder by its owner, not by its
        /// token or id, because a later task of the same process and owner may have the lease by
        /// now.
        ///
        /// ```
        /// # async fn scheduler_says_ended(job: &str) -> std::io::Result<bool> { Ok(false) }
        /// # fn example(store: leaselock::Store) {
        #[doc = concat!($example, r#".owner("job-17").dead_if(|holder| async move {"#)]
        ///     scheduler_says_ended(&holder.owner.label).await.unwrap_or(false)
        /// });
        /// # }
        /// ```
        #[must_use = "it returns the changed value"]
        pub fn dead_if<F: Future<Output = bool> + Send + 'static>(
            mut self,
            is_dead: impl Fn($crate::inspect::HolderInfo) -> F + Send + Sync + 'static,
        ) -> Self {
            self.options_mut().dead_if = Some($crate::lease::options::DeadIf::new(is_dead));
            self
        }
    };
}

/// Defines how a primitive takes its options. It expects a field `options`.
macro_rules! option_methods {
    ($example:literal) => {
        /// Replaces all options, also those that were set before, so call it first.
        /// [`LockOptions`](crate::LockOptions) says which of them work for which primitive.
        ///
        /// ```
        /// # use leaselock::{LockOptions, Store, quorum::Quorum};
        /// # fn example(store: Store, quorum: Quorum) {
        /// let options = LockOptions::new().owner("worker-7").store_clock(false);
        #[doc = concat!($example, ".options(options);")]
        /// # }
        /// ```
        #[must_use = "it returns the changed value"]
        pub fn options(mut self, options: $crate::lease::options::LockOptions) -> Self {
            self.options = options;
            self
        }

        $crate::lease::setters::common_setters!($example);

        fn options_mut(&mut self) -> &mut $crate::lease::options::LockOptions {
            &mut self.options
        }
    };
}

pub(crate) use {common_setters, further_setters, option_methods, setters};

impl LockOptions {
    common_setters!("let options = leaselock::LockOptions::new()");
    further_setters!("let options = leaselock::LockOptions::new()");

    fn options_mut(&mut self) -> &mut Self {
        self
    }
}
