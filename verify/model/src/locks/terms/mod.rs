//! The words in which the rest of the model speaks. They are plain values, and know no state.

/// An enum whose variants have a description.
macro_rules! described {
    ($(#[$said:meta])* $name:ident { $($variant:ident: $text:literal,)* }) => {
        $(#[$said])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum $name { $($variant,)* }

        impl $name {
            /// In the order of the variants.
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
