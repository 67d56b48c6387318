//! Enumerations that know their variants.

/// Declares an enumeration and its list `ALL`. Numbers are decoded through that list, and one
/// kept by hand could lack a variant without the compiler noticing.
macro_rules! listed {
    (
        $(#[$meta:meta])*
        pub enum $name:ident {
            $($(#[$variant_meta:meta])* $variant:ident = $number:literal,)*
        }
    ) => {
        $(#[$meta])*
        pub enum $name {
            $($(#[$variant_meta])* $variant = $number,)*
        }

        impl $name {
            /// Every variant in numeric order.
            pub const ALL: [Self; [$($number),*].len()] = [$(Self::$variant),*];
        }
    };
}

pub(crate) use listed;
