//! Records the Raft logs that `released_logs` replays. Run it on the released code, before the first change for the
//! next apply version.

use std::collections::BTreeSet;

use super::picker::{self, Picker};
use super::{GENERATORS, Generator, cluster};
use crate::state::engine::codec;
use crate::state::testing::*;
use crate::state::tests::golden;
use crate::state::tests::released_logs::{EntryEffect, RecordedEntry, log_path, state_hash};
use crate::state::*;

/// How many mutated copies of each command are tried.
const MUTATED_COPIES: usize = 30;

struct LogRecorder {
    world: World,
    log: Vec<RecordedEntry>,
    now_ms: u64,
    request: RequestId,
    /// The rejection messages recorded so far, with names and numbers stripped.
    messages: BTreeSet<String>,
}

impl LogRecorder {
    /// Returns `None` if the version does not know the command.
    fn effect(&self, command: Command) -> Option<EntryEffect> {
        let is_known = command.flags().min_apply_version() <= self.world.apply_version;
        let entry = Entry { source: String::new(), ..entry(self.now_ms, Some(self.request), command) };
        is_known.then(|| EntryEffect::execute(&self.world, entry.encode().unwrap()))
    }

    fn keep(&mut self, effect: EntryEffect) {
        self.log.push(effect.commit(&mut self.world));
        self.request.sequence += 1;
    }

    fn run(&mut self, command: Command) -> Option<Reply> {
        let effect = self.effect(command)?;
        let reply = effect.reply.clone();
        self.keep(effect);
        Some(reply)
    }

    /// Keeps the command only if it is rejected with a message that is not recorded yet.
    fn keep_if_new_message(&mut self, command: Command) {
        let Some(effect) = self.effect(command).filter(|effect| !effect.meets_broken_invariant) else { return };
        let Reply::Rejected(rejection) = &effect.reply else { return };
        let reason = rejection.reason();
        let is_word = |word: &&str| word.len() > 2 && word.bytes().all(|letter| letter.is_ascii_lowercase());
        let words: String = reason.split([' ', ':', '[']).filter(is_word).collect();
        if self.messages.insert(format!("{words} {}", reason.is_ascii())) {
            self.keep(effect);
        }
    }
}

/// Mutates one number or string in a command. Returns `None` if the result is not a command.
fn mutate(picker: &mut Picker<'_>, command: &Command) -> Option<Command> {
    let mut bytes = codec::encode(command).unwrap();
    let place = picker.below(u32::try_from(bytes.len()).unwrap()) as usize;
    if picker.one_in(2) {
        bytes[place] = picker.pick(&[0, 1, 2, 3, 7, 100, 250])?;
    } else {
        // How these characters are escaped depends on the compiler's Unicode tables.
        let text = picker.name(&["", " a", "a b", "$", "é\u{301}\u{200b}\"\n語", &"N".repeat(300)]);
        let end = bytes.len().min(place + 1 + usize::from(bytes[place]));
        bytes.splice(place..end, codec::encode(&text).unwrap().into_iter().skip(1));
    }
    codec::decode(&bytes).ok()
}

/// Picks from the commands that have fixed examples but no random generator.
fn example(picker: &mut Picker<'_>) -> Option<Command> {
    Some(picker.pick(&golden::commands())?.1)
}

fn record(apply_version: u32, steps: u64) -> LogRecorder {
    let world = World { apply_version, ..World::default() };
    let mut recorder =
        LogRecorder { world, log: Vec::new(), now_ms: START_MS, request: request(0), messages: BTreeSet::new() };
    cluster::set_up(|command| recorder.run(command));
    let mut random = picker::seeded(apply_version.into());
    let subjects = [&GENERATORS[..], &[((example as Generator, 5), 2)]].concat();
    let (mut subject, mut turn) = GENERATORS[0].0;
    for step in 0..steps {
        let mut picker = Picker::new(&mut random, &recorder.world, TS + (step << LOGICAL_BITS));
        if picker.one_in(turn) {
            (subject, turn) = picker.weighted(&subjects);
        }
        let Some(command) = subject(&mut picker) else { continue };
        let copies: Vec<Command> = (0..MUTATED_COPIES).filter_map(|_| mutate(&mut picker, &command)).collect();
        let last = RequestId { sequence: recorder.request.sequence.saturating_sub(1), ..recorder.request };
        recorder.now_ms += if picker.one_in(100) { 25 * 3_600_000 } else { 1000 };
        recorder.request = picker.request_after(last);
        for copy in copies {
            recorder.keep_if_new_message(copy);
        }
        recorder.run(command);
    }
    recorder
}

#[test]
#[ignore = "writes the log of the apply version in ROOST_RECORD_VERSION"]
fn record_a_released_log() {
    let Ok(version) = std::env::var("ROOST_RECORD_VERSION") else { return };
    let version: u32 = version.parse().unwrap();
    assert!(!log_path(version).exists(), "a released log never changes");
    let recorder = record(version, 4000);
    std::fs::write(log_path(version), codec::encode(&recorder.log).unwrap()).unwrap();
    println!("{} entries, {} wordings", recorder.log.len(), recorder.messages.len());
    println!("add to RELEASED: ({version}, \"{}\"),", state_hash(&recorder.world));
}
