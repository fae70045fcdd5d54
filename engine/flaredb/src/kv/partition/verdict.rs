//! The verdict: the result of an evaluation, which the effects entry returns to the connection.
//!
//! It is a known reply that starts with a zero byte, as no RESP reply does. It is part of the log
//! and of cached session replies. A kind (1 byte) and a list of byte strings follow:
//!
//! | kind | items |
//! |---|---|
//! | done | The request's ID (8 bytes), the answer, then each message's flag, channel and text |
//! | aborted | The answer |
//! | needs keys | The keys |
//!
//! In the answer of a transaction, a zero byte and a varint stand for the answer to that step of
//! the effects entry.
//!
//! In a batch with delegated requests, a message's flag is followed by the index of the script that
//! has published it (varint), unless that is 0.

use super::request::Envelope;
use crate::kv::format::answer::{ArrayWriter, failure, written};
use crate::kv::format::codec::{Reader, put_bytes, put_varint};
use crate::kv::format::entry::Step;
use crate::kv::format::{Answer, Items};

const MARK: u8 = 0;

const DONE: u8 = 0;
const ABORTED: u8 = 1;
const NEEDS_KEYS: u8 = 2;

/// A message that a script has published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) is_sharded: bool,
    pub(crate) channel: Vec<u8>,
    pub(crate) payload: Vec<u8>,
    /// The index of its script in a batch with delegated requests. Otherwise 0.
    pub(crate) script: usize,
}

/// The result of evaluating a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The request has run to its end. A session may return this to a retry with another ID.
    Done { id: u64, answer: Vec<u8>, messages: Vec<Message> },
    /// It has exceeded a limit and has no effect.
    Aborted { answer: Vec<u8> },
    /// It has used these keys, some of which were not available, and has no effect.
    NeedsKeys(Vec<Vec<u8>>),
}

impl Verdict {
    pub(crate) fn aborted(error: &str) -> Self {
        Self::Aborted { answer: failure(error).into() }
    }

    /// Encodes the verdict as a step of a transaction.
    pub(in crate::kv) fn encode(&self) -> Vec<u8> {
        self.append_to(Step::Known(&[MARK]).encode())
    }

    /// Encodes a reply for [`Verdict::of_reply`].
    pub(crate) fn to_reply(&self) -> Vec<u8> {
        let (mut answer, mut reply) = (Vec::new(), Vec::new());
        written(&mut answer, &[MARK]);
        ArrayWriter::answers(&mut reply).item(Some(&self.append_to(answer)));
        reply
    }

    fn append_to(&self, mut out: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Done { id, answer, messages } => {
                out.push(DONE);
                put_bytes(&mut out, &id.to_le_bytes());
                put_bytes(&mut out, answer);
                for Message { is_sharded, channel, payload, script } in messages {
                    let mut flag = vec![u8::from(*is_sharded)];
                    if *script > 0 {
                        put_varint(&mut flag, *script as u64);
                    }
                    put_bytes(&mut out, &flag);
                    put_bytes(&mut out, channel);
                    put_bytes(&mut out, payload);
                }
            }
            Self::Aborted { answer } => {
                out.push(ABORTED);
                put_bytes(&mut out, answer);
            }
            Self::NeedsKeys(keys) => {
                out.push(NEEDS_KEYS);
                keys.iter().for_each(|key| put_bytes(&mut out, key));
            }
        }
        out
    }

    /// Extracts the verdict from the reply to an effects entry.
    pub(crate) fn of_reply(reply: &[u8]) -> Option<Self> {
        let Answer::Answers(steps) = Answer::decode(reply)? else { return None };
        let Answer::Written([MARK, kind, items @ ..]) = Answer::decode(steps.iter().next()??)?
        else {
            return None;
        };
        let mut items = Reader(items).list()?.iter().map(<[u8]>::to_vec);
        Some(match *kind {
            DONE => {
                let (id, answer) = (Reader(&items.next()?).u64()?, items.next()?);
                let mut messages = Vec::new();
                while let Some(flag) = items.next() {
                    let (channel, payload) = (items.next()?, items.next()?);
                    let mut flag = Reader(&flag);
                    let (is_sharded, script) =
                        (flag.u8()? != 0, flag.varint().unwrap_or(0) as usize);
                    messages.push(Message { is_sharded, channel, payload, script });
                }
                Self::Done { id, answer: resolve_references(answer, steps), messages }
            }
            ABORTED => Self::Aborted { answer: items.next()? },
            NEEDS_KEYS => Self::NeedsKeys(items.collect()),
            _ => return None,
        })
    }
}

/// Appends a reference to the answer of a step of the effects entry.
pub(in crate::kv) fn put_reference(answer: &mut Vec<u8>, step: usize) {
    answer.push(MARK);
    put_varint(answer, step as u64);
}

fn resolve_references(answer: Vec<u8>, steps: Items<'_>) -> Vec<u8> {
    let Some(Answer::Answers(all)) = Answer::decode(&answer) else { return answer };
    let (steps, mut resolved) = (Vec::from_iter(steps.iter()), Vec::new());
    let mut answers = ArrayWriter::answers(&mut resolved);
    for one in all.iter() {
        let reference = one.and_then(|one| Reader(one.strip_prefix(&[MARK])?).varint());
        answers.item(reference.map_or(one, |step| *steps.get(step as usize)?));
    }
    resolved
}

/// Whether an encoded verdict refers to no answer of its effects entry.
pub(in crate::kv) fn is_whole_reply(verdict: &[u8]) -> bool {
    let [MARK, DONE, items @ ..] = verdict else { return true };
    let answer = Reader(items).list().and_then(|items| items.iter().nth(1));
    let Some(Answer::Answers(all)) = answer.and_then(Answer::decode) else { return true };
    !all.iter().flatten().any(|one| one.starts_with(&[MARK]))
}

/// Whether the known reply of a step is a verdict.
pub(in crate::kv) fn is_verdict(reply: &[u8]) -> bool {
    reply.first() == Some(&MARK)
}

/// Whether `reply` says that the effects entry `entry` had no effect. The request is then evaluated
/// again, so a session must not cache the reply.
pub(in crate::kv) fn is_conflict(entry: &[u8], reply: &[u8]) -> bool {
    Answer::decode(reply) == Some(Answer::Changed) && Envelope::of_entry(entry).has_verdict()
}
