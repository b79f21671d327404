//! Tests `Store::show`, and that listings omit the records that only it needs.

use futures::TryStreamExt;
use leaselock::repair::View;
use leaselock::{ErrorKind, Store};
use serde_json::{Value, json};

use super::{MINUTE, daily, fail, output_of, round_trips, run_batch, store, succeed, world};

async fn show(store: &Store, name: &str) -> Value {
    json!(store.show(name).await.expect("reads"))
}

/// Returns the number of steps in the folder `name`, or `None` if there are too many.
async fn count_steps(store: &Store, name: &str) -> Option<usize> {
    let View::Folder(folder) = store.show(name).await.expect("reads") else { panic!("no folder") };
    folder.steps.map(|steps| steps.len())
}

#[tokio::test(start_paused = true)]
async fn name_may_be_a_key_a_batch_both_or_nothing() {
    let world = world();
    let store = store(&world).await;
    run_batch(&store, "sales", &["a b", "c"], &["a b"]).await;

    assert_eq!(show(&store, "sales/a b").await["output"], output_of("a b"));
    let batch = show(&store, "sales").await;
    assert_eq!(json!([batch["state"], batch["succeeded"]]), json!([null, 1]));
    succeed(&store.once("sales")).await;
    let both = show(&store, "sales").await;
    assert_eq!(json!([both["state"], both["succeeded"]]), json!(["done", 1]));
    assert_eq!(show(&store, "nothing").await["state"], "absent");
    assert_eq!(store.show("").await.expect_err("is no name").kind(), ErrorKind::InvalidName);
}

#[tokio::test(start_paused = true)]
async fn batch_has_the_last_eight_lines_of_three_failures() {
    let world = world();
    let store = store(&world).await;
    run_batch(&store, "sales", &["e", "d", "c", "b", "a"], &["b", "c", "d", "e"]).await;

    let view = store.show("sales").await.expect("reads");

    let excerpts = view.excerpts();
    let keys: Vec<_> = excerpts.iter().map(|excerpt| excerpt.key).collect();
    assert_eq!(keys, ["sales/b", "sales/c", "sales/d"]);
    assert_eq!(excerpts[0].lines, output_of("b").lines().skip(2).collect::<Vec<_>>());
    assert_eq!(json!(view)["item_outputs"]["sales/b"], output_of("b"));
}

#[tokio::test(start_paused = true)]
async fn errors_of_one_line_do_not_crowd_out_a_longer_one() {
    let world = world();
    let store = store(&world).await;
    run_batch(&store, "sales", &["d"], &["d"]).await;
    for key in ["sales/a", "sales/b", "sales/c"] {
        fail(&store, &store.once(key), "one line").await;
    }

    let view = store.show("sales").await.expect("reads");

    let keys: Vec<_> = view.excerpts().iter().map(|excerpt| excerpt.key).collect();
    assert_eq!(keys, ["sales/d"]);
}

#[tokio::test(start_paused = true)]
async fn folder_has_its_steps_in_order_and_excerpts_of_open_failures() {
    let world = world();
    let store = store(&world).await;
    fail(&store, &store.once("night/z"), "it has\nrecovered").await;
    succeed(&store.once("night/z")).await;
    world.clock.pass(MINUTE).await;
    run_batch(&store, "night/y", &["a", "b"], &["b"]).await;
    for (key, output) in [("night/x", "one line"), ("night/w", "no such table\n^^^")] {
        world.clock.pass(MINUTE).await;
        fail(&store, &store.once(key), output).await;
    }

    let view = store.show("night").await.expect("reads");

    let steps = json!(view)["steps"].as_array().expect("has steps").clone();
    let names: Vec<_> = steps.iter().map(|it| it.get("name").unwrap_or(&it["prefix"])).collect();
    assert_eq!(names, ["night/z", "night/y", "night/x", "night/w"]);
    let keys: Vec<_> = view.excerpts().iter().map(|excerpt| excerpt.key).collect();
    assert_eq!(keys, ["night/y/b", "night/w"]);
}

#[tokio::test(start_paused = true)]
async fn folder_may_have_100_steps_however_large_its_batches_are() {
    let world = world();
    let store = store(&world).await;
    let items: Vec<_> = (0..600).map(|item| item.to_string()).collect();
    let items: Vec<_> = items.iter().map(String::as_str).collect();
    run_batch(&store, "night/batch", &items, &[]).await;
    for step in 1..100 {
        succeed(&store.once(format!("night/{step}"))).await;
    }
    assert_eq!(count_steps(&store, "night/").await, Some(100));

    succeed(&store.once("night/100")).await;

    assert_eq!(count_steps(&store, "night/").await, None);
}

#[tokio::test(start_paused = true)]
async fn folder_with_100_subfolders_is_shown_in_20_round_trips() {
    let world = world();
    let store = store(&world).await;
    for table in 0..100 {
        fail(&store, &store.once(format!("keys/{table}/load")), "no such table").await;
        run_batch(&store, &format!("batches/{table}"), &["1", "2", "3"], &["2"]).await;
    }

    for folder in ["keys", "batches"] {
        let show = async |store: &Store| assert_eq!(count_steps(store, folder).await, Some(100));
        let round_trips = round_trips(&world, show).await;
        println!("{folder}: {round_trips} round trips");
        assert!(round_trips <= 20, "{folder}: {round_trips} round trips");
    }
}

#[tokio::test(start_paused = true)]
async fn listings_omit_internal_names() {
    let world = world();
    let store = store(&world).await;
    run_batch(&store, "sales", &["a"], &["a"]).await;
    succeed(&daily(&store, "nightly")).await;
    world.clock.pass(MINUTE).await;
    let listing = store.listing("");

    let names: Vec<_> = listing.clone().names().map_ok(|it| it.name).try_collect().await.unwrap();
    let read: Vec<_> = listing.clone().records().map_ok(|it| it.name).try_collect().await.unwrap();
    let all: Vec<_> = listing.with_internal_names().names().try_collect().await.unwrap();

    assert_eq!(names, ["nightly", "sales/a"]);
    assert_eq!(read, names);
    assert_eq!(all.len(), 5, "a marker, an output and the batch's record: {all:?}");
}
