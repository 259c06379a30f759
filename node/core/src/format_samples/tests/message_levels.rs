//! Tests the level that is derived for a message.

use raft::eraftpb::{Entry, Message, MessageType};

use super::generator::generate;
use crate::api::message_relay::RelayedMessage;
use crate::api::peer_message::PeerMessage;
use crate::api::request::{Request, Write};
use crate::format_samples::VariantLevels;
use crate::log::command::Command;
use meridian_causal::Content;

fn level_of(message: &PeerMessage) -> (u32, (&'static str, &'static str)) {
    let required = VariantLevels::from_samples().of_message(message).unwrap();
    (required.level.0, required.cause)
}

fn forwarded_write(content: Content) -> PeerMessage {
    let write = Request::from(Write {
        content,
        ..generate(0)
    });
    PeerMessage::Forward {
        id: generate(0),
        deadline_ms: 1,
        request: Box::new(write),
    }
}

fn append(data: Vec<u8>) -> PeerMessage {
    let mut message = Message {
        entries: vec![
            Entry::default(),
            Entry {
                data,
                ..Entry::default()
            },
        ],
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgAppend);
    PeerMessage::Raft {
        group: generate(0),
        message: Box::new(message),
    }
}

#[test]
fn message_requires_the_level_of_its_newest_nested_variant() {
    assert_eq!(level_of(&forwarded_write(Content::Tombstone)).0, 0);
    assert_eq!(
        level_of(&forwarded_write(Content::Add(1))),
        (9, ("Content", "Add"))
    );
    assert_eq!(
        level_of(&forwarded_write(Content::Clear(generate(0)))),
        (11, ("Content", "Clear"))
    );
}

#[test]
fn relayed_message_requires_the_higher_level_of_envelope_and_content() {
    let relayed = |content, is_short_of_space| {
        PeerMessage::Relayed(RelayedMessage {
            from: generate(0),
            to: generate(1),
            can_relay_again: false,
            is_short_of_space,
            message: Box::new(forwarded_write(content)),
        })
    };

    assert_eq!(level_of(&relayed(Content::Tombstone, None)).0, 10);
    assert_eq!(level_of(&relayed(Content::Tombstone, Some(false))).0, 12);
    assert_eq!(level_of(&relayed(Content::Clear(generate(0)), None)).0, 11);
}

#[test]
fn append_requires_the_level_of_its_entries() {
    let entry = |agreed_ms| {
        Command {
            agreed_ms,
            ..generate(0)
        }
        .encode()
    };

    assert_eq!(level_of(&append(entry(None))).0, 0);
    assert_eq!(level_of(&append(entry(Some(1)))).0, 10);
}

#[test]
fn append_with_an_undecodable_entry_is_an_error() {
    assert!(
        VariantLevels::from_samples()
            .of_message(&append(vec![99]))
            .is_err()
    );
}
