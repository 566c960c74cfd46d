//! How a command ends, on a node and on a sidecar's socket alike: interrupts, error messages and
//! the exit status.

use super::{finish, send_failure};
use crate::network::server::session::{Gone, Output};
use paxos_ssh_interface::command::words::recipe::{ExitBehavior, Recipe};
use paxos_ssh_interface::command::words::verb::Format;
use paxos_ssh_interface::wire::error::{Code, Failure};

/// Why a command did not run to its end.
pub(crate) enum CommandError {
    /// The command has failed, and the client has not been told yet.
    Failed(Failure, ExitBehavior),
    /// The client has sent a stop signal, or has left while the command was waiting.
    Interrupted,
    /// The session must close without an exit status, which the client sees as a broken connection.
    Disconnected,
}

impl From<Failure> for CommandError {
    fn from(failure: Failure) -> CommandError {
        let behavior = ExitBehavior { exit: failure.code.exit(), is_quiet: false };
        CommandError::Failed(failure, behavior)
    }
}

impl From<Gone> for CommandError {
    fn from(_: Gone) -> CommandError {
        CommandError::Disconnected
    }
}

impl CommandError {
    /// Wraps the error of a recipe, which may have its own exit status.
    pub(crate) fn of_recipe(recipe: &Recipe, failure: Failure) -> CommandError {
        let behavior = recipe.exit_behavior(&failure);
        CommandError::Failed(failure, behavior)
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        match self {
            CommandError::Failed(failure, _) => Some(failure),
            CommandError::Interrupted | CommandError::Disconnected => None,
        }
    }
}

/// Runs `work`, and cancels it if the client sends a stop signal or disconnects.
pub(crate) async fn unless_interrupted<T, E: Into<CommandError>>(
    output: &Output,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, CommandError> {
    tokio::select! {
        biased;
        () = output.gone() => Err(CommandError::Interrupted),
        result = work => result.map_err(E::into),
    }
}

/// Sends a command's error, if any, and its exit status. Returns `Gone` without sending an exit
/// status if the error cannot be delivered, or if `ended` is `Disconnected`.
pub(crate) async fn conclude(
    output: Output,
    ended: Result<u8, CommandError>,
    format: Format,
) -> Result<(), Gone> {
    let exit = match ended {
        Ok(exit) => exit,
        Err(CommandError::Failed(failure, ExitBehavior { exit, is_quiet })) => {
            if !is_quiet {
                send_failure(&output, &failure, format).await?;
            }
            exit
        }
        Err(CommandError::Interrupted) => Code::Interrupted.exit(),
        Err(CommandError::Disconnected) => return Err(Gone),
    };
    finish(output, exit).await;
    Ok(())
}
