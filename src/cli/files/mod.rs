//! Subcommands that read, write and watch files.

pub(crate) mod cat;
mod check;
pub(crate) mod create;
mod each_path;
pub(crate) mod ls;
pub(crate) mod mkdir;
pub(crate) mod mv;
pub(crate) mod publish;
pub(crate) mod put;
pub(crate) mod rm;
mod unfinished;
pub(crate) mod wait;
pub(crate) mod watch;
pub(crate) mod watchers;

use crate::error::Error;
use clap::Subcommand;
use std::process::ExitCode;

#[derive(Subcommand)]
pub enum FileCommand {
    Ls(ls::Args),
    Cat(cat::Args),
    Put(put::Args),
    Publish(publish::Args),
    Create(create::Args),
    Mkdir(mkdir::Args),
    Mv(mv::Args),
    Rm(rm::Args),
}

pub fn run(command: FileCommand) -> Result<ExitCode, Error> {
    match command {
        FileCommand::Ls(args) => ls::run(&args),
        FileCommand::Cat(args) => cat::run(&args),
        FileCommand::Put(args) => put::run(&args),
        FileCommand::Publish(args) => publish::run(&args),
        FileCommand::Create(args) => create::run(&args),
        FileCommand::Mkdir(args) => mkdir::run(&args),
        FileCommand::Mv(args) => mv::run(&args),
        FileCommand::Rm(args) => rm::run(&args),
    }
}
