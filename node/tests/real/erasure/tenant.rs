//! A tenant whose marker is in the names and values of keys of every type and size.

use std::time::Duration;

use meridian_client::collections::{lists, sets, sorted_sets};
use meridian_client::{Action, Client, Fields, LeaseOptions, Transaction, WriteOptions};

/// More fields or members than one record has.
const LARGE_COUNT: usize = 1100;

#[derive(Clone, Copy)]
pub(super) struct Tenant(pub(super) &'static str);

impl Tenant {
    pub(super) fn prefix(self) -> String {
        format!("{}/", self.0)
    }

    pub(super) fn key(self, name: &str) -> String {
        format!("{}/{name}", self.0)
    }

    fn text(self, number: usize) -> String {
        format!("{number} of {}", self.0)
    }

    /// Writes keys of every type, with collections that fit into one record.
    pub(super) async fn write_all_types(self, client: &Client) {
        Box::pin(self.write_values(client)).await;
        Box::pin(self.write_collections(client, "small", 3)).await;
        Box::pin(self.write_leases(client)).await;
    }

    pub(super) async fn write_large_collections(self, client: &Client) {
        Box::pin(self.write_collections(client, "large", LARGE_COUNT)).await;
    }

    async fn write_values(self, client: &Client) {
        let keys = client.open_here();
        for (number, repeats) in [1, 100, 3_000, 40_000].into_iter().enumerate() {
            for version in 0..2 {
                let value = self.text(version).repeat(repeats);
                keys.put(self.key(&format!("value/{number}")), value)
                    .await
                    .unwrap();
            }
        }
        keys.put(self.key(&"long".repeat(1000)), self.0)
            .await
            .unwrap();
        keys.add(self.key("counter"), 7).await.unwrap();
        let indexed = format!(r#"{{"owner":"{}"}}"#, self.0);
        keys.put(self.key("indexed"), indexed).await.unwrap();

        keys.put(self.key("deleted"), self.0).await.unwrap();
        keys.delete(self.key("deleted")).await.unwrap();
        for (name, ttl) in [
            ("expired", Duration::from_millis(1)),
            ("expiring", Duration::from_hours(1)),
        ] {
            keys.put_for(self.key(name), self.0, ttl).await.unwrap();
        }

        let read = Transaction::new().then(Action::get(self.key("value/0")));
        let writes = (0..6).map(|number| Action::put(self.key(&format!("order/{number}")), self.0));
        client
            .transact(writes.fold(read, Transaction::then))
            .await
            .unwrap();
    }

    async fn write_collections(self, client: &Client, size: &str, count: usize) {
        let (keys, key) = (client.open_here(), |kind: &str| {
            self.key(&format!("{size}/{kind}"))
        });
        let texts = || (0..count).map(move |number| self.text(number));

        for name in ["map", "deleted-map"] {
            let fields: Fields = texts().zip(texts()).collect();
            keys.change_fields(key(name), fields).await.unwrap();
        }
        keys.delete(key("deleted-map")).await.unwrap();
        keys.run(key("set"), sets::add(texts())).await.unwrap();
        keys.run(
            key("scores"),
            sorted_sets::add(texts().map(|text| (text, 1.5))),
        )
        .await
        .unwrap();
        keys.run(key("list"), lists::push_back(texts()))
            .await
            .unwrap();
        keys.run(key("list"), lists::pop_front(1)).await.unwrap();
    }

    async fn write_leases(self, client: &Client) {
        let options = LeaseOptions {
            ttl: Duration::from_mins(10),
            ..LeaseOptions::default()
        };
        let held = client
            .lease_acquire(self.key("lock"), &options)
            .await
            .unwrap();
        let attached = WriteOptions {
            lease: Some(held.lease),
            ..WriteOptions::default()
        };
        client
            .put(self.key("lock"), self.0, &attached)
            .await
            .unwrap();
    }
}
