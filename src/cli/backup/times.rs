//! Tells the user which instants the times in a command's targets mean.

use super::BackupCommand;
use crate::backup::restore::Target;
use crate::cli::print_error;
use crate::util::{escape, moment};

pub(super) fn show(command: &BackupCommand) {
    let targets = match command {
        BackupCommand::Ls { target, .. }
        | BackupCommand::Verify { target }
        | BackupCommand::Accept { target }
        | BackupCommand::Hold { snapshot: target, .. } => vec![target.clone()],
        BackupCommand::Restore(args) => vec![args.target.clone()],
        BackupCommand::Find(args) => vec![args.target.clone()],
        BackupCommand::Forget(args) => args.snapshots.clone(),
        BackupCommand::Diff(args) => {
            // The second target may omit the node.
            let new = args.new.iter().map(|new| format!("@{new}"));
            [args.old.clone()].into_iter().chain(new).collect()
        }
        _ => return,
    };

    let now = moment::OF_COMMAND.get_or_init(moment::now);
    for (text, moment) in targets.iter().filter_map(|target| Target::time_in(target, now)) {
        print_error(format!("{} means {moment}", escape::line(text)));
    }
}
