//! The form in which undelivered events pass to the next daemon.

use super::event::{EntryKey, Event};
use super::queue::ReplayInput;
use crate::tree::{Ino, Kind};
use bincode::{Decode, Encode};

#[derive(Encode, Decode)]
pub(crate) struct SavedEvent {
    is_own: bool,
    at: EntryKey,
    ino: Ino,
    kind: Kind,
    action: Action,
}

#[derive(Encode, Decode)]
enum Action {
    Made,
    Removed,
    Moved { to: EntryKey, other: Option<(Ino, Kind)>, exchanged: bool },
    Written,
    Closed,
    Touched,
}

impl SavedEvent {
    pub fn of(input: ReplayInput) -> SavedEvent {
        let is_own = matches!(input, ReplayInput::Own(_));
        let (ReplayInput::Own(event) | ReplayInput::Foreign(event)) = input;
        let saved = |at, ino, kind, action| SavedEvent { is_own, at, ino, kind, action };

        match event {
            Event::Made { at, ino, kind } => saved(at, ino, kind, Action::Made),
            Event::Removed { at, ino, kind } => saved(at, ino, kind, Action::Removed),
            Event::Moved { from, to, ino, kind, other, exchanged } => {
                saved(from, ino, kind, Action::Moved { to, other, exchanged })
            }
            Event::Written { at, ino, kind } => saved(at, ino, kind, Action::Written),
            Event::Closed { at, ino } => saved(at, ino, Kind::File, Action::Closed),
            Event::Touched { at, ino, kind } => saved(at, ino, kind, Action::Touched),
        }
    }

    pub fn restore(self) -> ReplayInput {
        let SavedEvent { is_own, at, ino, kind, action } = self;
        let event = match action {
            Action::Made => Event::Made { at, ino, kind },
            Action::Removed => Event::Removed { at, ino, kind },
            Action::Moved { to, other, exchanged } => {
                Event::Moved { from: at, to, ino, kind, other, exchanged }
            }
            Action::Written => Event::Written { at, ino, kind },
            Action::Closed => Event::Closed { at, ino },
            Action::Touched => Event::Touched { at, ino, kind },
        };

        if is_own { ReplayInput::Own(event) } else { ReplayInput::Foreign(event) }
    }
}
