//! What the protocol decides, for any record and any evidence.

use std::collections::BTreeMap;
use std::time::Duration;

use leaselock::clock::{BootTime, WallTime};
use leaselock::internals::protocol::admission::Access;
use leaselock::internals::protocol::expiry::{Expiry, ExpiryRule, check_expiry};
use leaselock::internals::protocol::lock::{
    AcquireDecision, AcquireParams, EntryLost, OwnEntry, Renewal, acquire, break_lease, release,
    remove, renew,
};
use leaselock::internals::record::{
    EndReason, Identity, Kind, PendingBreak, Record, SharedHistoryEntry,
};
use leaselock::{FencingToken, HolderId, Owner, Payload};
use proptest::option;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::cases;
use super::generators::{
    Knowledge, decode, held_record, holder_id, json, knowledge, micros, record, to_json, token, ttl,
};

prop_compose! {
    fn intent()(
        id in holder_id(), ttl in ttl(), label in "\\PC{0,12}", note in option::of("\\PC{0,12}"),
        payload in option::of(payload()), above in token(),
        reserve in 0..100_000_u64, renews_in in option::of(ttl()),
    ) -> AcquireParams {
        let identity = note.clone().map(|name| Identity { name, process: id });
        let owner = Owner { label, host: "here".into(), pid: Some(7), note };
        let (kind, want) = (Kind::Lock, Access::EXCLUSIVE);
        AcquireParams { kind, access: want, id, ttl, owner, identity, payload, token_floor: above, reserve, renews_in }
    }
}

fn payload() -> impl Strategy<Value = Payload> {
    json()
        .prop_filter("null is none", |value| !value.is_null())
        .prop_map(|value| Payload::from_json_str(&value.to_string()).expect("is small"))
}

/// A record, what a contender knows about it, and what it wants.
fn contended_record() -> impl Strategy<Value = (Record, Knowledge, AcquireParams)> {
    let found = prop_oneof![3 => held_record(), 1 => record()];
    found.prop_flat_map(|found| (Just(found.clone()), knowledge(&found), intent()))
}

/// A holder's view of its entry, which is current or outdated.
fn own_entry(found: &Record) -> impl Strategy<Value = OwnEntry> + use<> {
    let truth = found.holders.first().map(|lease| (lease.id, lease.renewals));
    (any::<bool>(), holder_id(), 0..3_u64, any::<bool>()).prop_map(
        move |(is_holder, other, behind, unresolved)| match truth {
            Some((id, renewals)) if is_holder => OwnEntry {
                id,
                renewals: renewals.saturating_sub(behind),
                has_ambiguous_renewal: unresolved,
            },
            _ => OwnEntry { id: other, renewals: behind, has_ambiguous_renewal: unresolved },
        },
    )
}

fn record_and_own_entry() -> impl Strategy<Value = (Record, OwnEntry)> {
    prop_oneof![3 => held_record(), 1 => record()]
        .prop_flat_map(|found| (Just(found.clone()), own_entry(&found)))
}

fn wall_time() -> impl Strategy<Value = WallTime> {
    micros().prop_map(WallTime::from_micros)
}

proptest! {
    #![proptest_config(cases(512))]

    #[test]
    fn acquisition_writes_only_if_no_valid_lease_exists(
        (found, knowledge, intent) in contended_record(),
    ) {
        match knowledge.with_evidence(&found, |evidence| acquire(Some(&found), evidence, &intent)) {
            AcquireDecision::AlreadyHeld => prop_assert!(found.entry(intent.id).is_some()),
            other @ (AcquireDecision::Done
            | AcquireDecision::Queue(_) | AcquireDecision::Advance(_)
            | AcquireDecision::CheckSession(_)
            | AcquireDecision::WrongKind(_)
            | AcquireDecision::LimitMismatch(_)) => prop_assert!(false, "{:?}", other),
            AcquireDecision::BusyUntil(end) => {
                let lease = found.holders.first().expect("has a holder");
                prop_assert_ne!(lease.id, intent.id);
                let verdict = knowledge.with_evidence(&found, |evidence| check_expiry(lease, evidence));
                prop_assert_eq!(verdict, Expiry::AliveUntil(end));
            }
            AcquireDecision::Write { record: written, takeover } => {
                prop_assert!(found.entry(intent.id).is_none());
                for lease in &found.holders {
                    let verdict = knowledge.with_evidence(&found, |evidence| check_expiry(lease, evidence));
                    let rule = takeover.expect("an expired lease is replaced");
                    prop_assert_eq!(verdict, Expiry::Expired(rule));
                    let is_on = match rule {
                        ExpiryRule::Observation => knowledge.seen.is_some(),
                        ExpiryRule::StoreClock => knowledge.store.is_some(),
                        ExpiryRule::SameIdentity => knowledge.crashed,
                    };
                    prop_assert!(is_on);
                }
                prop_assert_eq!(takeover.is_some(), !found.holders.is_empty());
                check_acquired(&found, &knowledge, &intent, &written)?;
            }
        }
    }

    #[test]
    fn absent_record_starts_above_the_known_token(knowledge in knowledge(&free()), intent in intent()) {
        let decision = knowledge.with_evidence(&free(), |evidence| acquire(None, evidence, &intent));
        let AcquireDecision::Write { record, takeover } = decision else { panic!("is absent") };
        prop_assert_eq!(takeover, None);
        prop_assert!(record.history.is_empty());
        check_entry(&knowledge, &intent, &record)?;
        prop_assert_eq!(record.payload, intent.payload);
    }

    #[test]
    fn contender_acquires_exactly_after_the_announced_wait(
        (found, knowledge, intent) in contended_record(),
    ) {
        let decide = |knowledge: &Knowledge| {
            knowledge.with_evidence(&found, |evidence| acquire(Some(&found), evidence, &intent))
        };
        let AcquireDecision::BusyUntil(end) = decide(&knowledge) else { return Ok(()) };
        let left = end.since(knowledge.now.boot);
        prop_assert!(!left.is_zero(), "a wait of zero would poll without pause");
        // From now on the contender has read the entry.
        let knowledge = Knowledge { seen: Some(knowledge.seen.unwrap_or_default()), ..knowledge };
        let nanosecond = Duration::from_nanos(1);
        let before = decide(&knowledge.after(left - nanosecond));
        let AcquireDecision::BusyUntil(until) = before else { panic!("too early") };
        // The wall clock has microseconds only.
        prop_assert!(until >= end && until.since(end) < Duration::from_micros(1));
        let then = decide(&knowledge.after(left));
        prop_assert!(matches!(then, AcquireDecision::Write { takeover: Some(_), .. }), "{:?}", then);
    }

    #[test]
    fn renewal_changes_only_its_own_entry(
        (found, own) in record_and_own_entry(), payload in option::of(payload()), reserve in 0..100_000_u64,
        next_in in option::of(ttl()), leaves_session in any::<bool>(), now in wall_time(),
    ) {
        let with = Renewal { payload: payload.as_ref(), reserve, next_in, leaves_session };
        match renew(&found, own, with, now) {
            Err(gone) => check_reason(&found, own, &gone)?,
            Ok(written) => {
                let lease = found.entry(own.id).expect("is the holder's");
                let renewed = written.entry(own.id).expect("stays the holder's");
                prop_assert_eq!(renewed.renewals, lease.renewals + 1);
                prop_assert_eq!(renewed.renewed_at, now);
                prop_assert_eq!(renewed.expires_at, now.plus(lease.ttl));
                let mut expected = found.clone();
                prop_assert_eq!(written.token.get(), found.token.get() + reserve);
                expected.token = written.token;
                expected.holders[0].renewals += 1;
                expected.holders[0].renewed_at = now;
                expected.holders[0].renews_at = next_in.map(|by| now.plus(by));
                expected.holders[0].expires_at = now.plus(lease.ttl);
                expected.holders[0].session = lease.session.filter(|_| !leaves_session);
                expected.payload = payload.or(found.payload.clone());
                prop_assert_eq!(&written, &expected);
                check_readable(&written)?;
            }
        }
    }

    #[test]
    fn release_changes_only_its_own_entry(
        (found, own) in record_and_own_entry(), now in wall_time(),
        linger in option::of((0..100_000_u64).prop_map(Duration::from_secs)),
    ) {
        match release(&found, own, linger, now) {
            Err(gone) => check_reason(&found, own, &gone)?,
            Ok(written) => {
                check_rest_unchanged(&found, &written)?;
                let before = found.entry(own.id).expect("is the holder's");
                if linger.is_none() {
                    check_history(&found, &written, &EndReason::Released, now)?;
                } else {
                    let mut after = written.entry(own.id).expect("lingers").clone();
                    prop_assert_eq!((after.released_at, after.renews_at), (Some(now), None));
                    prop_assert_eq!(after.renewals, before.renewals + 1);
                    prop_assert_eq!(after.expires_at, now.plus(after.ttl));
                    after.clone_from(before);
                    prop_assert_eq!(&written.history, &found.history);
                    // It can neither be renewed nor released again.
                    let own = OwnEntry { renewals: before.renewals + 1, ..own };
                    let gone = Err(EntryLost::Released);
                    prop_assert_eq!(&renew(&written, own, Renewal::default(), now), &gone);
                    prop_assert_eq!(&release(&written, own, None, now), &gone);
                }
                check_readable(&written)?;
            }
        }
    }

    #[test]
    fn break_frees_the_lock_and_keeps_its_counter(
        found in record(), by in option::of("\\PC{0,20}"), reason in option::of("\\PC{0,20}"),
        now in wall_time(),
    ) {
        let mark = |id| PendingBreak { id, by: by.clone(), reason: reason.clone() };
        let marks: Vec<_> = found.holders.iter().map(|lease| mark(lease.id)).collect();
        let marked = break_lease(&found, &marks, |_| false, now);
        prop_assert_eq!((marked.holders.len(), &marked.breaks), (marks.len(), &marks));
        check_readable(&marked)?;
        let written = break_lease(&found, &marks, |_| true, now);
        check_rest_unchanged(&found, &written)?;
        check_history(&found, &written, &EndReason::Broken, now)?;
        if let Some(lease) = found.holders.first() {
            let tenure = written.history.last().expect("was broken");
            prop_assert_eq!((&tenure.by, &tenure.reason), (&by, &reason));
            if lease.released_at.is_none() {
                let own = OwnEntry { id: lease.id, renewals: lease.renewals, has_ambiguous_renewal: false };
                                let gone = Err(EntryLost::Broken { by, reason });
                prop_assert_eq!(renew(&written, own, Renewal::default(), now), gone);
            }
        }
        check_readable(&written)?;
    }

    #[test]
    fn removal_ends_one_acquisition_only(
        found in record(), id in holder_id(), now in wall_time(),
    ) {
        let written = remove(&found, id, EndReason::Abandoned, now);
        check_rest_unchanged(&found, &written)?;
        if found.entry(id).is_some() {
            check_history(&found, &written, &EndReason::Abandoned, now)?;
        } else {
            prop_assert_eq!(&written, &found);
        }
        check_readable(&written)?;
    }
}

fn free() -> Record {
    Record::free(Kind::Lock, 1, FencingToken::new(1).expect("is in range"))
}

/// Checks that `written` has the contender as its holder.
fn check_acquired(
    found: &Record,
    knowledge: &Knowledge,
    intent: &AcquireParams,
    written: &Record,
) -> Result<(), TestCaseError> {
    check_entry(knowledge, intent, written)?;
    prop_assert!(written.token > found.token);
    prop_assert!(found.holders.iter().all(|lease| written.token > lease.token));
    let payload = intent.payload.as_ref().or(found.payload.as_ref());
    prop_assert_eq!(written.payload.as_ref(), payload);
    let released = found.holders.iter().any(|lease| lease.released_at.is_some());
    let ended = if released { EndReason::Released } else { EndReason::Expired };
    let mut without_holder = written.clone();
    without_holder.holders.clear();
    check_history(found, &without_holder, &ended, knowledge.now.wall)?;
    // Fields of newer versions stay.
    let (before, after) = (to_json(found), to_json(written));
    for (key, value) in before.as_object().expect("is an object") {
        if key.starts_with('x') || key == "waiters" {
            prop_assert_eq!(&after[key], value);
        }
    }
    Ok(())
}

fn check_entry(
    knowledge: &Knowledge,
    intent: &AcquireParams,
    written: &Record,
) -> Result<(), TestCaseError> {
    prop_assert_eq!(written.holders.len(), 1);
    let lease = &written.holders[0];
    prop_assert_eq!((lease.id, lease.ttl, lease.renewals), (intent.id, intent.ttl, 0));
    prop_assert_eq!(&*lease.owner, &intent.owner);
    prop_assert_eq!(lease.released_at, None);
    let now = knowledge.now.wall;
    prop_assert_eq!((lease.acquired_at, lease.renewed_at), (now, now));
    prop_assert_eq!(lease.expires_at, now.plus(intent.ttl));
    prop_assert_eq!(lease.renews_at, intent.renews_in.map(|by| now.plus(by)));
    prop_assert_eq!(lease.token.get() + intent.reserve, written.token.get());
    prop_assert!(lease.token > intent.token_floor);
    check_readable(written)
}

/// Checks that only the holder and the history have changed.
fn check_rest_unchanged(found: &Record, written: &Record) -> Result<(), TestCaseError> {
    prop_assert_eq!(written.token, found.token);
    let (mut before, mut after) = (to_json(found), to_json(written));
    for key in ["holders", "history"] {
        before[key].take();
        after[key].take();
    }
    prop_assert_eq!(after, before);
    Ok(())
}

/// Checks that the holder's entry has become the last tenure in the history.
fn check_history(
    found: &Record,
    written: &Record,
    ended: &EndReason,
    now: WallTime,
) -> Result<(), TestCaseError> {
    prop_assert!(written.holders.is_empty());
    let mut before: Vec<&SharedHistoryEntry> = found.history.iter().collect();
    let mut after: Vec<&SharedHistoryEntry> = written.history.iter().collect();
    prop_assert!(after.len() <= 16);
    if let Some(lease) = found.holders.first() {
        let last = after.pop().expect("the holder has gone");
        prop_assert_eq!((last.id, last.token, &last.ended), (lease.id, lease.token, ended));
        prop_assert_eq!((last.from, last.to), (lease.acquired_at, now));
        prop_assert_eq!(&*last.owner, &Owner { note: None, ..Owner::clone(&lease.owner) });
        let room = 15.min(before.len());
        before = before.split_off(before.len() - room);
    }
    prop_assert_eq!(after, before);
    Ok(())
}

/// Checks that the written record can be read again.
fn check_readable(written: &Record) -> Result<(), TestCaseError> {
    let bytes = written.encode().expect("is small");
    prop_assert!(bytes.len() <= 262_144);
    let again = Record::decode(&bytes).expect("reads what was written");
    prop_assert_eq!(again.encode().expect("was written"), bytes);
    Ok(())
}

/// Checks that `gone` is true of the record: the entry has ended, or a clone has renewed it.
fn check_reason(found: &Record, own: OwnEntry, gone: &EntryLost) -> Result<(), TestCaseError> {
    let entry = found.entry(own.id);
    match gone {
        EntryLost::Cloned => {
            let lease = entry.expect("a clone renews it");
            prop_assert!(lease.released_at.is_none());
            prop_assert_ne!(lease.renewals, own.renewals);
            let doubt = own.has_ambiguous_renewal && lease.renewals == own.renewals + 1;
            prop_assert!(!doubt, "that may be its own renewal");
        }
        EntryLost::Released => match entry {
            Some(lease) => prop_assert!(lease.released_at.is_some()),
            None => {
                let tenure = found.history_entry(own.id).expect("is remembered");
                prop_assert_eq!(&tenure.ended, &EndReason::Released);
            }
        },
        EntryLost::Finished => prop_assert!(false, "a lock has no result"),
        EntryLost::Broken { by, reason } => {
            prop_assert!(entry.is_none());
            let tenure = found.history_entry(own.id).expect("is remembered");
            prop_assert_eq!(&tenure.ended, &EndReason::Broken);
            prop_assert_eq!((&tenure.by, &tenure.reason), (by, reason));
        }
        EntryLost::TakenOver(token) => {
            prop_assert!(entry.is_none());
            prop_assert_eq!(*token, found.holders.first().map(|lease| lease.token));
        }
    }
    Ok(())
}

/// No record can carry the successor of the last token, and the library does not write one. A contender that
/// finds the last token fails. It never gets a token that was issued before.
#[test]
fn lock_with_the_last_token_cannot_be_acquired() {
    let token = FencingToken::LAST;
    let mut document = to_json(&free());
    document["token"] = token.get().into();
    let found = decode(&document);
    let knowledge = Knowledge {
        now: leaselock::clock::ClockReading {
            boot: BootTime::default(),
            wall: WallTime::from_micros(0),
        },
        seen: None,
        store: None,
        crashed: false,
    };
    let intent = AcquireParams {
        kind: Kind::Lock,
        access: Access::EXCLUSIVE,
        id: HolderId::from_random(1),
        ttl: Duration::from_secs(30),
        owner: Owner::default(),
        identity: None,
        payload: None,
        token_floor: token,
        reserve: 7,
        renews_in: None,
    };
    let decision =
        knowledge.with_evidence(&found, |evidence| acquire(Some(&found), evidence, &intent));
    let AcquireDecision::Write { record, .. } = decision else { panic!("is free") };
    assert!(record.token > token);
    let error = record.encode().expect_err("has no successor");
    assert_eq!(error.path, "token");
}

/// The random cases above reach every kind of decision.
#[test]
fn every_kind_of_decision_is_taken() {
    let mut runner = TestRunner::deterministic();
    let mut taken = BTreeMap::<String, u32>::new();
    for _ in 0..2000 {
        let drawn = (contended_record(), record_and_own_entry())
            .new_tree(&mut runner)
            .expect("is drawn")
            .current();
        let ((found, knowledge, intent), (held_record, own)) = drawn;
        let acquired =
            knowledge.with_evidence(&found, |evidence| acquire(Some(&found), evidence, &intent));
        let acquired = match acquired {
            AcquireDecision::Write { takeover, .. } => format!("write {takeover:?}"),
            AcquireDecision::BusyUntil(_) => "held".to_owned(),
            AcquireDecision::AlreadyHeld => "already held".to_owned(),
            other => format!("{other:?}"),
        };
        let renewed = match renew(&held_record, own, Renewal::default(), knowledge.now.wall) {
            Ok(_) => "renew".to_owned(),
            Err(EntryLost::Broken { .. }) => "gone: broken".to_owned(),
            Err(EntryLost::TakenOver(_)) => "gone: taken over".to_owned(),
            Err(gone) => format!("gone: {gone:?}"),
        };
        for kind in [acquired, renewed] {
            *taken.entry(kind).or_default() += 1;
        }
    }
    let kinds: Vec<_> = taken.keys().map(String::as_str).collect();
    let expected = [
        "already held",
        "gone: Cloned",
        "gone: Released",
        "gone: broken",
        "gone: taken over",
        "held",
        "renew",
        "write None",
        "write Some(Crash)",
        "write Some(Observation)",
        "write Some(StoreClock)",
    ];
    assert_eq!(kinds, expected);
    assert!(taken.values().all(|count| *count >= 10), "{taken:?}");
}
