//! The basic types that the rest of the model shares. They are plain values that don't depend on
//! the search state.

/// Defines an enum in which each variant has a description.
macro_rules! described {
    ($(#[$said:meta])* $name:ident { $($variant:ident: $text:literal,)* }) => {
        $(#[$said])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum $name { $($variant,)* }

        impl $name {
            /// The descriptions, in variant order.
            pub(crate) const TEXTS: &[&str] = &[$($text,)*];

            pub(crate) fn text(self) -> &'static str {
                Self::TEXTS[self as usize]
            }
        }
    };
}

pub(super) mod action;
pub(super) mod address;
pub(super) mod invariant;
pub(super) mod milestone;
pub(super) mod mutant;
