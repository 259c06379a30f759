//! Reads all keys of a Redis database in bounded memory.
//!
//! Each batch of `SCAN` takes three pipelines: the types, the sizes, and the contents with their TTLs. A small key is read with
//! one command, so its copy is a state that it really had. A large collection is read in pages, and twice: first to check that
//! Meridian can store all of it, so that a skipped key leaves no partial copy.

use std::io;
use std::time::SystemTime;

use bytes::Bytes;
use redis::Cmd;

use super::connection::{RedisAddress, RedisConnection, Reply, key_command};
use super::key_parts::{Element, KeyPart, PART_BYTES, PART_MEMBERS, PartSplitter, RedisType};
use super::scan_state::ScanState;
use super::server_info::ServerInfo;
use crate::exit::Failure;
use crate::json;
use crate::transfer::records::Record;
use crate::transfer::records::{MEMBERS_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};

const SCAN_KEYS: usize = 1000;
/// The estimated size of the contents that one pipeline reads. It bounds the memory of `kv` and the output buffer of Redis.
const PIPELINE_BYTES: usize = 8 << 20;
/// The assumed size of a member if Redis does not permit `MEMORY USAGE`.
const ASSUMED_MEMBER_BYTES: usize = 16 << 10;

/// A Redis database to import.
#[derive(Clone)]
pub(super) struct RedisSource {
    pub(super) address: RedisAddress,
    pub(super) info: ServerInfo,
    /// The number of keys when the import started.
    pub(super) keys: u64,
    pub(super) key_prefix: Bytes,
}

impl RedisSource {
    /// Connects, and rejects a URL that does not determine which database is meant.
    pub(super) async fn open(address: RedisAddress, key_prefix: &str) -> Result<Self, Failure> {
        let inspection = address.spawn(|mut connection| {
            let keys: u64 = connection.query(redis::cmd("DBSIZE"))?.parse()?;
            Ok((keys, ServerInfo::fetch(&mut connection)?))
        });
        let (keys, info) = inspection.await?;
        if let Some(others) = info.other_databases(0).filter(|_| !address.has_database) {
            return Err(Failure::usage(format!(
                "the URL names no database, and this Redis has keys in other databases than 0: {others}; import each database \
                 separately, as in redis://HOST:PORT/0, into its own keyspace or with its own --key-prefix"
            )));
        }
        Ok(Self {
            address,
            info,
            keys,
            key_prefix: key_prefix.to_owned().into(),
        })
    }
}

/// A key whose content is yet to be read.
struct SizedKey {
    name: Bytes,
    redis_type: RedisType,
    /// The number of members, or the length of a string.
    length: usize,
    estimated_bytes: usize,
}

impl SizedKey {
    fn is_large(&self) -> bool {
        self.redis_type != RedisType::String
            && (self.length > PART_MEMBERS || self.estimated_bytes > PART_BYTES)
    }

    fn read_command(&self) -> Cmd {
        let (name, arguments): (_, &[&str]) = match self.redis_type {
            RedisType::String => ("GET", &[]),
            RedisType::Hash => ("HGETALL", &[]),
            RedisType::Set => ("SMEMBERS", &[]),
            RedisType::SortedSet => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
            RedisType::List => ("LRANGE", &["0", "-1"]),
        };
        let mut command = key_command(name, &self.name);
        command.arg(arguments);
        command
    }
}

type PartSink<'a> = dyn FnMut(KeyPart) -> io::Result<()> + 'a;

pub(super) struct Scanner {
    connection: RedisConnection,
    source: RedisSource,
    pub(super) state: ScanState,
}

impl Scanner {
    pub(super) const fn new(
        connection: RedisConnection,
        source: RedisSource,
        state: ScanState,
    ) -> Self {
        Self {
            connection,
            source,
            state,
        }
    }

    /// Passes the keys of the next batch to `sink`, and returns whether another batch follows.
    pub(super) fn read_batch(&mut self, sink: &mut PartSink<'_>) -> io::Result<bool> {
        let mut scan = redis::cmd("SCAN");
        scan.arg(self.state.cursor).arg("COUNT").arg(SCAN_KEYS);
        let (cursor, names) = self.connection.query(scan)?.page()?;
        self.state.scanned += names.len() as u64;
        let (large, small): (Vec<_>, Vec<_>) = self
            .measure(names)?
            .into_iter()
            .partition(SizedKey::is_large);
        let mut small = small.into_iter().peekable();
        while small.peek().is_some() {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while let Some(key) = small.next_if(|_| bytes <= PIPELINE_BYTES) {
                bytes += key.estimated_bytes;
                group.push(key);
            }
            self.read_small(&group, sink)?;
        }
        for key in &large {
            self.read_large(key, sink)?;
        }
        self.state.cursor = cursor;
        Ok(cursor != 0)
    }

    /// Returns the keys among `names` that have a supported type, with their types.
    fn supported_keys(&mut self, names: Vec<Bytes>) -> io::Result<Vec<(Bytes, RedisType)>> {
        let commands: Vec<_> = names.iter().map(|name| key_command("TYPE", name)).collect();
        let mut keys = Vec::new();
        for (name, reply) in names.into_iter().zip(self.connection.pipeline(&commands)?) {
            let type_name: String = reply.parse()?;
            let is_valid =
                (1..=NAME_BYTES_MAX).contains(&(self.source.key_prefix.len() + name.len()));
            match RedisType::from_name(&type_name) {
                Some(redis_type) if is_valid => keys.push((name, redis_type)),
                Some(_) => self.state.skip("key-length", &name),
                None if type_name == "none" => {}
                None => self.state.skip(&type_name, &name),
            }
        }
        Ok(keys)
    }

    /// Returns the keys among `names` whose types and lengths Meridian can store.
    fn measure(&mut self, names: Vec<Bytes>) -> io::Result<Vec<SizedKey>> {
        let keys = self.supported_keys(names)?;
        let commands: Vec<_> = keys
            .iter()
            .flat_map(|(name, redis_type)| size_commands(name, *redis_type))
            .collect();
        let mut replies = self.connection.pipeline(&commands)?.into_iter();
        let mut sized = Vec::new();
        for (name, redis_type) in keys {
            let length = replies.next().unwrap_or_default();
            let usage =
                (redis_type != RedisType::String).then(|| replies.next().unwrap_or_default());
            if length.is_error("WRONGTYPE") {
                self.state.skip("changed", &name);
                continue;
            }
            let length: usize = length.parse()?;
            match usage {
                None if length > VALUE_BYTES_MAX => self.state.skip("large-string", &name),
                Some(_) if length > MEMBERS_MAX => self.state.skip("large-collection", &name),
                usage => {
                    let estimated_bytes = usage.map_or(length, |usage| {
                        usage.parse().unwrap_or(length * ASSUMED_MEMBER_BYTES)
                    });
                    sized.push(SizedKey {
                        name,
                        redis_type,
                        length,
                        estimated_bytes,
                    });
                }
            }
        }
        Ok(sized)
    }

    fn read_small(&mut self, keys: &[SizedKey], sink: &mut PartSink<'_>) -> io::Result<()> {
        let commands: Vec<_> = keys
            .iter()
            .flat_map(|key| [key.read_command(), key_command("PTTL", &key.name)])
            .collect();
        let mut replies = self.connection.pipeline(&commands)?.into_iter();
        let now_ms = unix_time_ms();
        for key in keys {
            let (content, ttl) = (
                replies.next().unwrap_or_default(),
                replies.next().unwrap_or_default(),
            );
            let Some(template) = self
                .template(key, ttl, now_ms)?
                .filter(|_| !content.is_nil())
            else {
                continue;
            };
            if content.is_error("WRONGTYPE") {
                self.state.skip("changed", &key.name);
                continue;
            }
            let strings = if key.redis_type == RedisType::String {
                vec![content.parse::<Vec<u8>>()?.into()]
            } else {
                content.strings()?
            };
            let elements = key.redis_type.elements(strings)?;
            if let Some(reason) = self.skip_reason(key, &elements)? {
                self.state.skip(reason, &key.name);
            } else if !elements.is_empty() {
                self.state.count(key.redis_type.name());
                PartSplitter::new(template, key.redis_type, elements.len())
                    .split(elements)
                    .into_iter()
                    .try_for_each(&mut *sink)?;
            }
        }
        Ok(())
    }

    fn read_large(&mut self, key: &SizedKey, sink: &mut PartSink<'_>) -> io::Result<()> {
        let mut reason = self.read_pages(key, &mut |_| Ok(()))?;
        if reason.is_none() {
            let ttl = self.connection.query(key_command("PTTL", &key.name))?;
            let Some(template) = self.template(key, ttl, unix_time_ms())? else {
                return Ok(());
            };
            let mut splitter = PartSplitter::new(template, key.redis_type, key.length);
            reason = self.read_pages(key, &mut |page| {
                splitter.split(page).into_iter().try_for_each(&mut *sink)
            })?;
        }
        match reason {
            Some(reason) => self.state.skip(reason, &key.name),
            None => self.state.count(key.redis_type.name()),
        }
        Ok(())
    }

    /// Passes each page of a collection to `sink`. Stops at a page that Meridian cannot store, and returns the reason.
    fn read_pages(
        &mut self,
        key: &SizedKey,
        sink: &mut dyn FnMut(Vec<Element>) -> io::Result<()>,
    ) -> io::Result<Option<&'static str>> {
        let member_bytes = (key.estimated_bytes / key.length.max(1)).max(1);
        let (count, mut cursor) = ((PART_BYTES / member_bytes).clamp(1, PART_MEMBERS) as u64, 0);
        loop {
            let reply = self.connection.query(page_command(key, cursor, count))?;
            if reply.is_error("WRONGTYPE") {
                return Ok(Some("changed"));
            }
            let strings;
            (cursor, strings) = if key.redis_type == RedisType::List {
                let strings = reply.strings()?;
                (
                    if strings.len() as u64 == count {
                        cursor + count
                    } else {
                        0
                    },
                    strings,
                )
            } else {
                reply.page()?
            };
            let elements = key.redis_type.elements(strings)?;
            if let Some(reason) = self.skip_reason(key, &elements)? {
                return Ok(Some(reason));
            }
            sink(elements)?;
            if cursor == 0 {
                return Ok(None);
            }
        }
    }

    /// Returns the reason why Meridian cannot store `elements`, if there is one.
    fn skip_reason(
        &mut self,
        key: &SizedKey,
        elements: &[Element],
    ) -> io::Result<Option<&'static str>> {
        if elements.iter().any(Element::is_too_large) {
            return Ok(Some("large-member"));
        }
        if key.redis_type != RedisType::Hash
            || !self.source.info.has_field_ttls
            || elements.is_empty()
        {
            return Ok(None);
        }
        let mut command = key_command("HPTTL", &key.name);
        command.arg("FIELDS").arg(elements.len());
        for element in elements {
            command.arg(&*element.field);
        }
        let ttls: Vec<i64> = self.connection.query(command)?.parse()?;
        Ok(ttls.iter().any(|ttl| *ttl >= 0).then_some("field-ttl"))
    }

    /// Returns a record with the key's name and expiry time, or `None` if the reply to `PTTL` says that the key is gone.
    fn template(&self, key: &SizedKey, ttl: Reply, now_ms: u64) -> io::Result<Option<Record>> {
        let ttl_ms: i64 = ttl.parse()?;
        let name = [&*self.source.key_prefix, &*key.name].concat();
        let record = Record {
            expires_at_ms: u64::try_from(ttl_ms)
                .ok()
                .map(|ttl_ms| now_ms.saturating_add(ttl_ms)),
            ..Record::new(name.into(), Bytes::new()).map_err(io::Error::other)?
        };
        Ok((ttl_ms != -2).then_some(record))
    }
}

/// Returns the command that reads the length of a key and, for a collection, the one that estimates its size.
fn size_commands(name: &[u8], redis_type: RedisType) -> Vec<Cmd> {
    let length = match redis_type {
        RedisType::String => return vec![key_command("STRLEN", name)],
        RedisType::Hash => "HLEN",
        RedisType::Set => "SCARD",
        RedisType::SortedSet => "ZCARD",
        RedisType::List => "LLEN",
    };
    let mut usage = redis::cmd("MEMORY");
    usage.arg("USAGE").arg(name);
    vec![key_command(length, name), usage]
}

/// Returns the command that reads about `count` members from `cursor` on. In a list, the cursor is an index.
fn page_command(key: &SizedKey, cursor: u64, count: u64) -> Cmd {
    let name = match key.redis_type {
        RedisType::Hash => "HSCAN",
        RedisType::Set => "SSCAN",
        RedisType::SortedSet => "ZSCAN",
        RedisType::List | RedisType::String => "LRANGE",
    };
    let mut command = key_command(name, &key.name);
    if key.redis_type == RedisType::List {
        command.arg(cursor).arg(cursor + count - 1);
    } else {
        command.arg(cursor).arg("COUNT").arg(count);
    }
    command
}

pub(super) fn unix_time_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, json::millis)
}
