//! The state of a backup strategy file that is open for writing.

use bincode::{Decode, Encode};
use parking_lot::Mutex;

/// One save of a strategy, from `open` to `close`. It may take many writes.
pub struct StrategySave {
    /// The file's path in the tree.
    pub path: String,
    pub progress: Mutex<SaveProgress>,
}

/// The mutable part of a [`StrategySave`].
#[derive(Clone, Encode, Decode)]
pub struct SaveProgress {
    /// The text to restore if a write is rejected. `None` if the save began with an empty file,
    /// which may have just replaced the old one, as with `install`.
    pub before: Option<Vec<u8>>,
    pub has_written: bool,
    /// Whether a write was rejected. Later writes fail too, because they would store the text
    /// without that part.
    pub is_refused: bool,
}

impl StrategySave {
    /// Begins a save. `text` is the file's content at `open`.
    pub fn new(path: String, text: Vec<u8>) -> StrategySave {
        let before = Some(text).filter(|text| !text.is_empty());
        let progress = SaveProgress { before, has_written: false, is_refused: false };
        StrategySave { path, progress: Mutex::new(progress) }
    }

    pub fn is_refused(&self) -> bool {
        self.progress.lock().is_refused
    }
}
