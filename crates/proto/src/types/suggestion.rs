//! Hints that suggest an operation, which is a call in the libraries and a command in the CLI.

use crate::types::error::Error;
use crate::types::text::quoted;
use crate::types::token::FencingToken;

/// What a [`Suggestion`] tells the user to do with its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Forget them.
    Forget,
    /// Forget the success with this token. A command names the token, so that it can't erase a
    /// later success if it's pasted days later.
    ForgetSuccess(FencingToken),
    /// Show them.
    Show,
    /// Break their lease.
    Break,
    /// List all keys. This takes no names.
    ListKeys,
}

/// The [detail](Error::detail) from which the CLI words an error's hint.
#[derive(Debug)]
pub struct Suggestion {
    /// The hint up to its verb, such as "to run its items again,".
    opening: String,
    /// What the hint suggests.
    pub operation: Operation,
    names: Vec<String>,
}

impl Suggestion {
    /// Returns the hint for the CLI. Any `options` for the command must end with a space.
    pub fn as_command(&self, options: &str) -> String {
        let command = match self.operation {
            Operation::Forget => "forget",
            Operation::ForgetSuccess(token) => &format!("forget --expect-token {token}"),
            Operation::Show => "show",
            Operation::Break => "break",
            Operation::ListKeys => return format!("{} run `leaselock ls --once`", self.opening),
        };
        let dashes = if self.names.iter().any(|name| name.starts_with('-')) { "-- " } else { "" };
        let names: Vec<_> = self.names.iter().map(|name| quoted(name)).collect();
        format!("{} run `leaselock {command} {options}{dashes}{}`", self.opening, names.join(" "))
    }

    /// Returns the hint for the libraries, which have the same names for these calls.
    fn as_call(&self) -> String {
        let names: Vec<_> = self.names.iter().map(|name| format!("{name:?}")).collect();
        let (opening, names) = (&self.opening, names.join(", "));
        match self.operation {
            Operation::Forget | Operation::ForgetSuccess(_) => {
                format!("{opening} pass {names} to `store.forget`")
            }
            Operation::Show => format!("{opening} pass {names} to `store.show`"),
            Operation::Break => format!("{opening} break the lease of {names}"),
            Operation::ListKeys => format!("{opening} pass its folder to `store.show`"),
        }
    }
}

impl Error {
    /// Sets a hint that begins with `opening`, and suggests `operation` for `names`.
    #[doc(hidden)]
    #[must_use]
    pub fn suggesting(
        self,
        opening: &str,
        operation: Operation,
        names: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let names = names.into_iter().map(Into::into).collect();
        let suggestion = Suggestion { opening: opening.to_owned(), operation, names };
        self.with_hint(suggestion.as_call()).with_detail(suggestion)
    }
}
