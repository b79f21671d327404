//! Tests the limits on a batch's list.

use std::iter::repeat;

use leaselock::ErrorKind;

async fn refusal_of(items: impl IntoIterator<Item = &str>) -> Option<ErrorKind> {
    let store = leaselock::open("memory:///").await.expect("opens");
    store.each("job").start(items).err().map(|error| error.kind())
}

#[tokio::test]
async fn endless_list_is_refused() {
    for item in ["a".to_owned(), "a".repeat(100_000)] {
        assert_eq!(refusal_of(repeat(item.as_str())).await, Some(ErrorKind::InvalidOptions));
    }
}

#[tokio::test]
async fn item_may_have_one_mebibyte() {
    let item = "a".repeat((1 << 20) + 1);
    assert_eq!(refusal_of([&item[1..]]).await, None);
    assert_eq!(refusal_of([&item[..]]).await, Some(ErrorKind::InvalidName));
}
