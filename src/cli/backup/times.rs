//! Tells the user which instants the times in a command's targets mean.

use super::BackupCommand;
use crate::backup::restore::Target;
use crate::cli::print_error;
use crate::util::{escape, moment};

pub(super) fn show(command: &BackupCommand) {
    let targets = match command {
        BackupCommand::Ls { .. }
        | BackupCommand::Verify { .. }
        | BackupCommand::Accept { .. }
        | BackupCommand::Hold { .. }
        | BackupCommand::Restore(_)
        | BackupCommand::Find(_)
        | BackupCommand::Forget(_) => {
            Vec::from_iter(command.nodes().iter().map(|it| it.to_string()))
        }
        BackupCommand::Diff(args) => {
            // The second target may omit the node.
            let new = args.new.as_deref().map(|new| format!("@{new}"));
            [args.old.to_string()].into_iter().chain(new).collect()
        }
        _ => return,
    };

    let now = moment::OF_COMMAND.get_or_init(moment::now);
    for (text, moment) in targets.iter().filter_map(|target| Target::time_in(target, now)) {
        print_error(format!("{} means {moment}", escape::line(text)));
    }
}
