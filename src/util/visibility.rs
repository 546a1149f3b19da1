//! The visibility of internal items in a public module.

/// Declares an item that is public only with the feature `testing`, and otherwise `pub(crate)`.
macro_rules! internal {
    ($(#[$attribute:meta])* pub $($item:tt)*) => {
        #[cfg(feature = "testing")]
        $(#[$attribute])*
        pub $($item)*

        #[cfg(not(feature = "testing"))]
        $(#[$attribute])*
        pub(crate) $($item)*
    };
}

pub(crate) use internal;
