//! The state of one connection, and the dispatch of its commands.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;

use super::asking::{Answer, Asker};
use super::batch::Batch;
use super::commands::{self, Alone, Does, Keys, Run, Spec, Tells};
use super::framing::Command;
use super::messages::Subscribed;
use super::outlet::Outlet;
use super::read_set::Watched;
use super::reply::{Protocol, Reply};
use super::steps::{Gathered, Step};
use super::waiting::Written;
use super::{Redis, about, parts, refusals, simple};
use crate::access::Bearer;
use crate::connections::Remote;
use crate::limits::REDIS_REPLIES_BYTES_MAX;

/// The maximum length of the name that a client sets with `SETNAME`.
const NAME_BYTES_MAX: usize = 256;

/// The state of one connection: its user, selected database, protocol version, subscriptions and
/// queued transaction.
pub(super) struct Session {
    pub(super) door: Arc<Redis>,
    pub(super) remote: Remote,
    pub(super) id: u64,
    /// The user that has logged in, or else the identity that the connection itself provides.
    pub(super) bearer: Bearer,
    pub(super) protocol: Protocol,
    pub(super) name: Bytes,
    pub(super) database: usize,
    pub(super) gathered: Option<Gathered>,
    pub(super) watched: Watched,
    pub(super) written: Option<Written>,
    pub(super) out: Arc<Outlet>,
    /// The connection's subscriptions, or `None` if it has none.
    pub(super) subscribed: Option<Subscribed>,
    /// The average size of the values that the last batch read. The larger it is, the fewer reads
    /// the next batch contains. The initial estimate assumes large values.
    reply_bytes: usize,
    /// Whether the client has sent `QUIT`.
    pub(super) ends: bool,
}

impl Session {
    pub(super) fn new(door: &Arc<Redis>, remote: Remote) -> Self {
        Self {
            bearer: remote.bearers.own(&remote.caller, &door.people),
            door: Arc::clone(door),
            id: door.next_id(),
            remote,
            protocol: Protocol::default(),
            name: Bytes::new(),
            database: 0,
            gathered: None,
            watched: Watched::new(),
            written: None,
            out: Arc::new(Outlet::new(&door.unread)),
            subscribed: None,
            reply_bytes: REDIS_REPLIES_BYTES_MAX / 2,
            ends: false,
        }
    }

    /// Returns whether the client may run commands, because it has logged in or does not need to.
    pub(super) fn is_known(&self) -> bool {
        !self.bearer.rights().is_refused()
    }

    pub(super) fn asker(&self) -> Asker<'_> {
        let keyspace = self.door.keyspace(self.database).unwrap_or_default();
        Asker::new(
            &self.door.service,
            keyspace,
            self.bearer.rights(),
            self.door.patience,
        )
    }

    pub(super) fn say(&self, reply: &Reply) {
        self.out.push(reply, self.protocol);
    }

    /// Executes the first of `commands`, together with any following commands that can share its
    /// batch, and queues their replies. Returns `Break` if the client has sent `QUIT`.
    pub(super) async fn answer(&mut self, commands: &mut VecDeque<Command>) -> ControlFlow<()> {
        let batch = self.batch_of(commands);
        self.door
            .commands
            .fetch_add(batch.singles.len().max(1), Ordering::Relaxed);
        if !batch.singles.is_empty() {
            self.ask(batch).await;
        } else if let Some(command) = commands.pop_front() {
            self.one(command).await;
        }
        if self.ends {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    fn batch_of(&self, commands: &mut VecDeque<Command>) -> Batch {
        let mut batch = Batch::default();
        if !self.is_known() || self.gathered.is_some() || self.only_listens() {
            return batch;
        }
        let (now_ms, level) = (self.door.now_ms(), self.asker().level_at_mirror());
        let mut reads_left = (REDIS_REPLIES_BYTES_MAX / self.reply_bytes.max(1)).max(1);
        while reads_left > 0
            && let Some(command) = commands.front().filter(|command| command.passed_over == 0)
            && let Some(simple) = simple::of(&command.words, now_ms, level)
            && !batch.precedes(&simple.single)
        {
            reads_left -= usize::from(!simple.single.writes());
            batch.singles.push(simple.single);
            batch.says.push(simple.says);
            commands.pop_front();
        }
        batch
    }

    async fn ask(&mut self, batch: Batch) {
        let (mut written, mut bytes) = (None, 0);
        let mut asked = batch.singles.iter().zip(&batch.says);
        let tell = |answer: Answer| {
            let Some((single, says)) = asked.next() else {
                return;
            };
            written = Written::by(single, &answer).or(written.take());
            let reply = says.reply(answer);
            if let Reply::Bulk(value) = &reply {
                bytes += value.len();
            }
            self.say(&reply);
        };
        self.asker().ask_each(&batch.singles, tell).await;
        let reads = batch
            .singles
            .iter()
            .filter(|single| !single.writes())
            .count();
        self.reply_bytes = bytes.checked_div(reads).unwrap_or(self.reply_bytes);
        self.written = written.or(self.written.take());
    }

    async fn one(&mut self, command: Command) {
        let done = match self.judge(&command) {
            Ok(spec) => self.carry_out(spec, command.words).await,
            Err(refused) => Err(refused),
        };
        if let Some(gathered) = &mut self.gathered {
            gathered.is_broken |= done.is_err();
        }
        if let Ok(Some(reply)) | Err(reply) = done {
            self.say(&reply);
        }
    }

    /// Looks up a command, and checks that it is well-formed and allowed in the session's current
    /// state.
    fn judge(&self, command: &Command) -> Result<&'static Spec, Reply> {
        let words = &command.words;
        let name = words.first().cloned().unwrap_or_default();
        let open = [Alone::Auth, Alone::Hello, Alone::Quit, Alone::Reset];
        let spec = commands::named(&name);
        let is_open = spec
            .is_some_and(|spec| matches!(spec.does, Does::Alone(alone) if open.contains(&alone)));
        if !is_open && !self.is_known() {
            return Err(refusals::not_logged_in());
        }
        let spec = spec.ok_or_else(|| refusals::unknown(words))?;
        if !spec.takes(words.len()) {
            return Err(refusals::arity(spec.name));
        }
        if command.passed_over > 0 {
            return Err(refusals::too_long(
                command.passed_over,
                VALUE_SIZE_BYTES_MAX,
            ));
        }
        self.check_mode(spec).map(|()| spec)
    }

    /// Executes or queues a command. Returns its reply, or `None` if the command has already sent
    /// its own replies.
    async fn carry_out(&mut self, spec: &Spec, words: Vec<Bytes>) -> Result<Option<Reply>, Reply> {
        let outside = || Reply::error("ERR Command not allowed inside a transaction");
        let step = match spec.does {
            Does::Data(keys, run) => {
                if self.gathered.is_none()
                    && let Some(parts) = parts::of(spec.name, &words)
                {
                    return self.in_parts(spec.name, parts, keys, run).await.map(Some);
                }
                Step::Data { words, keys, run }
            }
            Does::Tells(tells) => Step::Said(self.tell(tells, &words).await?),
            Does::Scripts(scripts) => self.script(scripts, &words).await?,
            Does::Gathers(gathers) => return self.gather(gathers, &words).await.map(Some),
            Does::Listens(..) if self.gathered.is_some() => return Err(outside()),
            Does::Listens(listens, topic) => {
                return self.listen(listens, topic, &words).map(|()| None);
            }
            Does::Alone(alone) if self.gathered.is_some() && !alone.ends_all() => {
                return Err(outside());
            }
            Does::Alone(alone) => {
                let reply = self.alone(alone, &words).await;
                self.follow_login();
                return reply.map(Some);
            }
        };
        self.take_step(step).await.map(Some)
    }

    async fn take_step(&mut self, step: Step) -> Result<Reply, Reply> {
        if let Some(gathered) = &mut self.gathered {
            return gathered.take(step);
        }
        if let Step::Said(said) = step {
            return Ok(said);
        }
        let done = self.transact(vec![step], &Watched::new()).await?;
        let reply = done.and_then(|mut replies| replies.pop());
        Ok(reply.unwrap_or(Reply::NotDone))
    }

    async fn in_parts(
        &mut self,
        name: &str,
        parts: Vec<Vec<Bytes>>,
        keys: Keys,
        run: Run,
    ) -> Result<Reply, Reply> {
        let mut replies = Vec::with_capacity(parts.len());
        for words in parts {
            let step = Step::Data { words, keys, run };
            let done = self.transact(vec![step], &Watched::new()).await;
            let done = done.map_err(|refusal| parts::refused(name, replies.len(), refusal))?;
            replies.extend(done.into_iter().flatten());
        }
        Ok(parts::joined(replies))
    }

    /// Executes a command that does not access keys. Returns `Err` if the arguments are invalid for
    /// the command, which also aborts an open `MULTI`.
    async fn tell(&mut self, tells: Tells, words: &[Bytes]) -> Result<Reply, Reply> {
        Ok(match (tells, words) {
            (Tells::Ping, [_] | [_, _]) if self.only_listens() => Reply::List(vec![
                Reply::text("pong"),
                Reply::Bulk(words.get(1).cloned().unwrap_or_default()),
            ]),
            (Tells::Ping, [_]) => Reply::Status("PONG"),
            (Tells::Ping | Tells::Echo, [_, text]) => Reply::Bulk(text.clone()),
            (Tells::Ping | Tells::Echo, _) => refusals::arity("ping"),
            (Tells::Time, _) => about::time(self.door.reserve_times(1)),
            (Tells::Command, _) => about::command(words)?,
            (Tells::Config, _) => about::config(words, self.door.databases.len())?,
            (Tells::Info, _) => self.info(words).await,
            (Tells::Pubsub, _) => self.pubsub(words).await?,
            (Tells::Client, _) => self.client(words)?,
        })
    }

    /// Sets the client's name. The name must not contain whitespace, because `CLIENT INFO` returns
    /// it in a space-separated list.
    pub(super) fn rename(&mut self, name: &Bytes) -> Result<(), Reply> {
        let is_plain = name.iter().all(u8::is_ascii_graphic) && name.len() <= NAME_BYTES_MAX;
        if !is_plain {
            let message = "ERR Client names cannot contain spaces, newlines or special characters.";
            return Err(Reply::error(message));
        }
        // Copy the name, so that it does not keep the large read buffer alive.
        self.name = Bytes::copy_from_slice(name);
        Ok(())
    }
}
