//! `kv set`, `kv sorted-set` and `kv list`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use meridian_client::collections::{
    CollectionType, Member, MemberOp, MemberRange, MemberResult, Operation,
};
use meridian_client::proto::kv::v1::member_op::Action;
use meridian_client::{ReadOptions, WriteOptions};
use serde_json::json;

use crate::app::{App, CommandSession};
use crate::args::{
    CollectionReadArgs, CollectionWriteArgs, ListCommand, PopArgs, SetCommand, SortedSetCommand,
};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

const PAGE_MEMBERS: u32 = 1000;

fn to_bytes(argument: &OsString) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}

pub(crate) async fn set(app: &mut App<'_>, command: SetCommand) -> CommandResult {
    let op = |action, members: &[OsString]| {
        MemberOp::new(CollectionType::Set, action).with_values(members.iter().map(to_bytes))
    };
    match command {
        SetCommand::Add { write, members } => {
            run_write(app, &write, op(Action::Add, &members), None).await
        }
        SetCommand::Remove { write, members } => {
            run_write(app, &write, op(Action::Remove, &members), None).await
        }
        SetCommand::Get {
            read,
            member: Some(member),
        } => run_read(app, &read, op(Action::Find, &[member])).await,
        SetCommand::Get { read, member: None } => {
            print_pages(app, &read, CollectionType::Set).await
        }
        SetCommand::Count(read) => run_read(app, &read, op(Action::Count, &[])).await,
        SetCommand::Pop(pop) => {
            let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0);
            run_pop(
                app,
                &pop,
                MemberOp {
                    seed,
                    ..op(Action::PopRandom, &[])
                },
            )
            .await
        }
    }
}

pub(crate) async fn sorted_set(app: &mut App<'_>, command: SortedSetCommand) -> CommandResult {
    let op = |action, members: &[OsString]| {
        MemberOp::new(CollectionType::SortedSet, action).with_values(members.iter().map(to_bytes))
    };
    match command {
        SortedSetCommand::Add { write, pairs } => {
            let add = MemberOp::filling(CollectionType::SortedSet, 0, parse_scores(&pairs)?);
            run_write(app, &write, add, None).await
        }
        SortedSetCommand::Increment { write, member, by } => {
            let mut increment = op(Action::Increment, &[]);
            let value = to_bytes(&member);
            increment.members.push(Member { value, score: by });
            run_write(app, &write, increment, None).await
        }
        SortedSetCommand::Remove { write, members } => {
            run_write(app, &write, op(Action::Remove, &members), None).await
        }
        SortedSetCommand::Get {
            read,
            member: Some(member),
            ..
        } => run_read(app, &read, op(Action::Find, &[member])).await,
        SortedSetCommand::Get {
            read,
            member: None,
            min,
            max,
            limit,
            reverse,
        } => {
            let range = MemberRange {
                min_score: min,
                max_score: max,
                limit,
                ..MemberRange::default()
            };
            print_ranges(
                app,
                &read,
                MemberOp {
                    from_back: reverse,
                    ..op(Action::Read, &[])
                },
                range,
            )
            .await
        }
        SortedSetCommand::Count(read) => run_read(app, &read, op(Action::Count, &[])).await,
        SortedSetCommand::Pop { pop, highest } => {
            run_pop(
                app,
                &pop,
                MemberOp {
                    from_back: highest,
                    ..op(Action::Pop, &[])
                },
            )
            .await
        }
    }
}

pub(crate) async fn list(app: &mut App<'_>, command: ListCommand) -> CommandResult {
    let op = |action, elements: &[OsString]| {
        MemberOp::new(CollectionType::List, action).with_values(elements.iter().map(to_bytes))
    };
    match command {
        ListCommand::Push {
            write,
            elements,
            front,
        } => {
            run_write(
                app,
                &write,
                MemberOp {
                    from_back: !front,
                    ..op(Action::Push, &elements)
                },
                None,
            )
            .await
        }
        ListCommand::Pop { pop, back } => {
            run_pop(
                app,
                &pop,
                MemberOp {
                    from_back: back,
                    ..op(Action::Pop, &[])
                },
            )
            .await
        }
        ListCommand::Get {
            read,
            start: Some(start),
            stop,
        } => {
            print_ranges(
                app,
                &read,
                op(Action::Read, &[]),
                MemberRange::ranks(start, stop.unwrap_or(start)),
            )
            .await
        }
        ListCommand::Get {
            read, start: None, ..
        } => print_pages(app, &read, CollectionType::List).await,
        ListCommand::Count(read) => run_read(app, &read, op(Action::Count, &[])).await,
        ListCommand::Remove { write, element } => {
            run_write(
                app,
                &write,
                MemberOp {
                    count: 1,
                    ..op(Action::RemoveEqual, &[element])
                },
                None,
            )
            .await
        }
    }
}

fn parse_scores(args: &[OsString]) -> Result<Vec<Member>, Failure> {
    let usage = |problem: String| {
        Failure::usage(format!(
            "{problem}: use kv sorted-set add KEY MEMBER SCORE [MEMBER SCORE]..."
        ))
    };
    let (pairs, []) = args.as_chunks() else {
        return Err(usage("the last member has no score".to_owned()));
    };
    let member = |[value, score]: &[OsString; 2]| {
        let number = score.to_str().and_then(|score| score.parse().ok());
        Ok(Member {
            value: to_bytes(value),
            score: number
                .ok_or_else(|| usage(format!("the score {} is not a number", score.display())))?,
        })
    };
    pairs.iter().map(member).collect()
}

async fn run_pop(app: &mut App<'_>, pop: &PopArgs, op: MemberOp) -> CommandResult {
    run_write(
        app,
        &pop.write,
        MemberOp {
            count: pop.count,
            ..op
        },
        pop.wait,
    )
    .await
}

async fn run_write(
    app: &mut App<'_>,
    write: &CollectionWriteArgs,
    op: MemberOp,
    wait: Option<std::time::Duration>,
) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = WriteOptions {
        level: write.options.write_level.unwrap_or_default(),
        op_id: write.options.op_id,
        ttl: write.options.ttl,
        session: session.token.clone(),
        ..WriteOptions::default()
    };
    app.check_retry(options.op_id).await?;
    let operation = Operation::from(op.clone()).waiting(wait.unwrap_or_default());
    let client = app.client().await?;
    let outcome = Box::pin(client.run(
        write.key.bytes()?,
        operation,
        &ReadOptions::default(),
        &options,
    ))
    .await?;
    if outcome.written.is_some() {
        session.save_token(&outcome.session)?;
    }
    print_result(app, &op, &outcome.result)
}

async fn read(
    app: &mut App<'_>,
    args: &CollectionReadArgs,
    op: MemberOp,
) -> Result<MemberResult, Failure> {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = app.read_options(args.level, &session)?;
    let client = app.client().await?;
    let outcome = Box::pin(client.run(
        args.key.bytes()?,
        Operation::from(op),
        &options,
        &WriteOptions::default(),
    ))
    .await?;
    session.save_token(&outcome.session)?;
    Ok(outcome.result)
}

async fn run_read(app: &mut App<'_>, args: &CollectionReadArgs, op: MemberOp) -> CommandResult {
    let result = read(app, args, op.clone()).await?;
    print_result(app, &op, &result)
}

/// Prints the members in `range`, with as many reads as they need.
async fn print_ranges(
    app: &mut App<'_>,
    args: &CollectionReadArgs,
    op: MemberOp,
    range: MemberRange,
) -> CommandResult {
    let (mut printed, mut page_size) = (0, u64::from(PAGE_MEMBERS));
    loop {
        let limit = page_size.min(range.limit.unwrap_or(u64::MAX) - printed);
        let page = op.clone().with_range(MemberRange {
            offset: printed,
            limit: Some(limit),
            ..range.clone()
        });
        let members = match read(app, args, page).await {
            Err(Failure::Client(error))
                if error.reason() == meridian_client::reason::TOO_LARGE && limit > 1 =>
            {
                page_size = limit.div_ceil(8);
                continue;
            }
            result => result?.members,
        };
        print_members(app, op.r#type(), &members)?;
        printed += members.len() as u64;
        if (members.len() as u64) < page_size {
            return Ok(found_status(app, printed > 0));
        }
    }
}

/// Prints all members of a set or a list. Unlike ranges, these pages do not shift when members are removed.
async fn print_pages(
    app: &mut App<'_>,
    args: &CollectionReadArgs,
    expected: CollectionType,
) -> CommandResult {
    // The count fails if the key has another type.
    let is_found = read(app, args, MemberOp::new(expected, Action::Count))
        .await?
        .count
        > 0;
    let options = app.read_options(args.level, &CommandSession::from_settings(&app.settings)?)?;
    let (client, key, mut from, mut hidden) = (
        app.client().await?,
        args.key.bytes()?,
        is_found.then(Bytes::new),
        0,
    );
    while let Some(first) = from {
        let page = client
            .member_page(&key, first, PAGE_MEMBERS, &options)
            .await?;
        let page = page
            .filter(|page| page.r#type() == expected)
            .unwrap_or_default();
        print_members(app, expected, &page.members)?;
        (from, hidden) = (page.next, page.hidden);
    }
    if hidden > 0 {
        app.out.hint(&format!("note: another zone concurrently wrote {hidden} members of another type to this key; they are hidden until these are removed"));
    }
    Ok(found_status(app, is_found))
}

fn print_result(app: &mut App<'_>, op: &MemberOp, result: &MemberResult) -> CommandResult {
    if matches!(
        op.action(),
        Action::Find | Action::Increment | Action::Pop | Action::PopRandom
    ) {
        print_members(app, op.r#type(), &result.members)?;
        return Ok(found_status(app, !result.members.is_empty()));
    } else if app.out.json {
        app.out.object(&json!({ "count": result.count }))?;
    } else {
        app.out.line(&result.count.to_string())?;
    }
    Ok(CommandStatus::Success)
}

fn print_members(
    app: &mut App<'_>,
    collection: CollectionType,
    members: &[Member],
) -> std::io::Result<()> {
    let has_scores = collection == CollectionType::SortedSet;
    for member in members {
        if app.out.json {
            let mut object = serde_json::Map::new();
            json::set_bytes(&mut object, "value", &member.value);
            object.extend(has_scores.then(|| ("score".to_owned(), json::score(member.score))));
            app.out.object(&object.into())?;
        } else if has_scores {
            app.out.line(&format!(
                "{}\t{}",
                human_format::escaped(&member.value),
                member.score
            ))?;
        } else {
            app.out.line(&human_format::escaped(&member.value))?;
        }
    }
    Ok(())
}

fn found_status(app: &mut App<'_>, is_found: bool) -> CommandStatus {
    if is_found {
        return CommandStatus::Success;
    }
    app.out.hint("not found");
    CommandStatus::NotFound
}
