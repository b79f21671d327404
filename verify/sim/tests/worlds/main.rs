//! Worlds that are built for one case each. Random seeds meet these cases too rarely, and do not
//! measure speed.
//!
//! A world returns whether the library kept its promise. It panics if its case did not occur, if two guards
//! overlap, or if a token falls.

mod dates;
mod duplicates;
mod network;
mod newcomers;
mod queues;
mod share;
mod waiters;
mod world;

/// An error describes the broken promise.
type Verdict = Result<(), String>;

fn promise(is_kept: bool, otherwise: String) -> Verdict {
    if is_kept { Ok(()) } else { Err(otherwise) }
}

macro_rules! worlds {
    ($($(#[$attribute:meta])* $module:ident::$name:ident,)*) => {
        $(#[test]
        $(#[$attribute])*
        fn $name() {
            assert_eq!($module::$name(), Ok(()));
        })*
    };
}

worlds! {
    duplicates::late_duplicate_of_a_ticket_costs_at_most_its_ttl,
    duplicates::late_duplicate_of_the_first_deletion_ends_no_ticket,
    duplicates::old_listings_stop_the_queue_only_for_their_age,
    duplicates::ticket_of_a_cancelled_acquisition_expires,
    duplicates::abandoned_tickets_in_a_row_expire,
    duplicates::default_options_survive_faults_of_every_request,
    dates::date_ahead_of_last_modified_ends_no_lease,
    dates::date_ahead_of_last_modified_ends_no_result,
    dates::newcomer_enters_the_morning_after_a_crash_behind_a_proxy,
    dates::errors_with_earlier_dates_delay_no_takeover,
    dates::first_token_is_not_below_the_stores_time_although_its_date_lags,
    newcomers::store_clock_that_is_set_ends_no_lease,
    newcomers::newcomer_enters_at_once_after_a_death,
    newcomers::newcomer_enters_at_once_after_holder_and_waiters_died,
    newcomers::newcomers_that_queue_and_give_up_keep_no_lease_young,
    newcomers::waiter_hint_keeps_no_lease_young,
    newcomers::break_keeps_no_lease_young,
    newcomers::last_modified_in_an_entry_ends_no_renewed_lease,
    newcomers::abandoned_takeover_hides_no_crash,
    waiters::third_process_gets_turns_beside_two_busy_ones,
    waiters::plain_lock_works_where_nobody_may_list,
    waiters::restarted_holder_leaves_the_lock_to_a_waiter_that_set_the_hint,
    waiters::each_dead_waiter_costs_at_most_two_leases,
    waiters::try_acquire_does_not_wait,
    waiters::rate_recovers_after_a_burst_of_503,
    waiters::scattered_503_do_not_keep_lowering_the_rate,
    waiters::rate_nears_a_limit_that_counts_refused_writes,
    waiters::one_wrong_wall_clock_does_not_slow_the_queue,
    waiters::acquisition_that_was_given_up_sets_no_waiter_hint,
    waiters::long_wait_costs_one_write_of_the_record,
    #[ignore = "slow"]
    queues::queue_keeps_moving_with_few_polls,
    queues::waiter_does_not_lose_each_race,
    queues::waiter_gets_in_between_fair_tasks_of_one_process,
    queues::waiter_whose_ticket_failed_to_open_queues_later,
    #[ignore = "slow"]
    queues::hosts_keep_their_rate_under_a_write_limit,
    queues::call_stays_behind_a_release_that_awaits_its_listing,
    queues::failed_listing_delays_no_release,
    share::cached_view_of_a_share_is_no_corruption,
}
