//! Workers that join a group, work on shards, and leave it in many ways.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leaselock::clock::BootTime;
use leaselock::shards::{Shard, ShardWorker};

use super::User;
use crate::plan::Plan;
use crate::rng::Draw;
use crate::trace::Kind;

/// A shard that this user works on.
struct HeldShard {
    shard: Shard,
    /// Its number at the checker.
    number: usize,
}

impl User {
    /// Joins the group for some time.
    pub(super) async fn shards_round(&mut self) {
        let longest = self.plan.length / 2;
        let time = self.rng.up_to(longest);
        if let Some(worker) = self.join().await {
            let until = self.clock_now().plus(time);
            self.work(worker, Some(until)).await;
        }
    }

    /// Works after the end of faults until every shard has a worker.
    pub(super) async fn final_shards(&mut self) {
        while self.plan.shards.is_some() && !self.is_shut_down() {
            if let Some(worker) = self.join().await
                && self.work(worker, None).await
            {
                return;
            }
        }
    }

    async fn join(&mut self) -> Option<ShardWorker> {
        let count = self.plan.shards?;
        let limit = self.draw_timeout();
        let is_dropped = !self.faults_ended() && self.rng.chance(10);
        let group = self.store.shards(Plan::SHARDS, count).ttl(self.ttl());
        let clock = self.clock.clone();
        let joined = tokio::select! {
            biased;
            joined = group.join() => joined,
            () = clock.sleep(limit), if is_dropped => return None,
        };
        match joined {
            Ok(worker) => {
                let (process, user) = (self.process, self.number);
                self.with_world(|world| {
                    world.note(Some(process), Kind::Holding, || format!("u{user} joins the group"));
                    world.count("workers joined");
                });
                Some(worker)
            }
            Err(error) => {
                self.report_error("joining a group", error.kind());
                self.pause(self.ttl() / 10).await;
                None
            }
        }
    }

    /// Works on shards until `until` and the end of faults, or without it until each shard has a worker. Returns
    /// whether that came before the worker lost its lease.
    async fn work(&mut self, worker: ShardWorker, until: Option<BootTime>) -> bool {
        let mut held: Vec<HeldShard> = Vec::new();
        let longest = self.habits.check_interval / 2;
        let is_done = loop {
            if !worker.is_member() {
                self.sit_out_pause(worker.watch()).await;
                if held.iter().any(|held| held.shard.guard().is_held()) {
                    self.with_world(|world| world.count("overdue shards held again"));
                }
            }
            let is_done = match until {
                Some(until) => self.faults_ended() || self.clock_now() >= until,
                None => self.with_world(|world| world.all_shards_attended()),
            };
            if is_done || !worker.is_member() || self.is_shut_down() {
                break is_done;
            }
            let pause = self.rng.up_to(longest).max(Duration::from_millis(1));
            let clock = self.clock.clone();
            tokio::select! {
                biased;
                next = worker.next() => match next {
                    Some(shard) => held.push(self.receive_shard(shard)),
                    None => break false,
                },
                () = clock.sleep(pause) => {}
            }
            for which in (0..held.len()).rev() {
                let HeldShard { shard, .. } = &held[which];
                if !shard.guard().is_held() || shard.is_revoked() && self.rng.chance(50) {
                    self.give_up(held.remove(which)).await;
                } else if self.rng.chance(20) {
                    self.confirm(&held[which]).await;
                } else if until.is_some() && self.rng.chance(2) {
                    self.give_up(held.remove(which)).await;
                }
            }
        };
        self.leave(worker, held).await;
        is_done
    }

    fn receive_shard(&self, shard: Shard) -> HeldShard {
        let (held, watch) =
            ((shard.number(), shard.guard().token().get()), Arc::new(shard.guard().watch()));
        let (process, user, status) = (self.process, self.number, watch.status());
        let number = self.with_world(|world| {
            world.note(Some(process), Kind::Holding, || format!("u{user} has shard {held:?}"));
            world.checker.shard_begins(world.now, process, held, watch, status)
        });
        HeldShard { shard, number }
    }

    async fn confirm(&self, held: &HeldShard) {
        let owned = self.with_world(|world| world.checker.owns_shard(held.number));
        match held.shard.guard().confirm().await {
            Ok(()) => self.with_world(|world| {
                world.checker.shard_confirmed(world.now, held.number, owned);
            }),
            Err(error) => {
                self.with_world(|world| world.count("shards not confirmed"));
                self.report_error("a confirmation", error.kind());
            }
        }
    }

    async fn give_up(&mut self, held: HeldShard) {
        let HeldShard { shard, number } = held;
        self.with_world(|world| world.checker.shard_ends(number));
        if self.rng.chance(50) {
            return drop(shard);
        }
        let clock = self.clock.clone();
        let limit = self.rng.up_to(self.plan.round_trip());
        tokio::select! {
            biased;
            released = shard.release() => if let Err(error) = released {
                self.report_error("a release", error.kind());
            },
            () = clock.sleep(limit) => {}
        }
    }

    /// Leaves the group before or after the shards are given up, or drops everything.
    async fn leave(&mut self, worker: ShardWorker, held: Vec<HeldShard>) {
        let (way, limit) = (self.rng.below(4), self.rng.up_to(self.ttl() / 5));
        if way == 0 {
            drop(worker);
            self.pause(limit).await;
            for held in held {
                self.give_up(held).await;
            }
            return;
        }
        let mut leaving = pin!(worker.leave());
        let clock = self.clock.clone();
        let mut left = tokio::select! {
            biased;
            left = &mut leaving => Some(left),
            () = clock.sleep(limit), if way == 1 => None,
            () = std::future::ready(()), if way > 1 => None,
        };
        for held in held {
            self.give_up(held).await;
        }
        if left.is_none() && way < 3 {
            left = Some(leaving.await);
        }
        match left {
            Some(Ok(())) => self.with_world(|world| world.count("workers left")),
            Some(Err(error)) => self.report_error("leaving a group", error.kind()),
            None => self.with_world(|world| world.count("departures dropped")),
        }
    }
}
