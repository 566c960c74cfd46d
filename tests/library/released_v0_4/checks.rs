//! Macros that stop compiling when an item differs from its description.
//!
//! Generic parameters stand in square brackets before an item. `; ..` allows further fields, `; _`
//! allows further variants, and `_` stands for a type that has no public name.

pub(super) fn any<T>() -> T {
    unreachable!("these checks are only compiled")
}

/// Gives the output type of a future without the cost of compiling an async function.
pub(super) trait Awaited: Future + Sized {
    fn awaited(self) -> Self::Output {
        any()
    }
}

impl<F: Future> Awaited for F {}

/// Implements only the required items of a trait. The number separates traits whose
/// implementations would overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Implementor<T, const N: u8>(T);

macro_rules! paths {
    ($($($module:ident)::+ { $($item:ident)* })*) => {$(
        const _: () = {
            #[allow(unused_imports, reason = "to import it is the test")]
            use paxos_ssh::$($module)::+::{self as _, $($item as _),*};
        };
    )*};
}

macro_rules! structs {
    ($(
        $([$($generics:tt)*])? $name:ident $(<$first:tt $(, $more:tt)*>)? { $($fields:tt)* }
    )*) => {$(
        const _: () = {
            fn check<$($($generics)*)?>(it: &$name $(<$first $(, $more)*>)?) {
                fields!(it, $name, $($fields)*);
            }
        };
    )*};
}

macro_rules! enums {
    ($(
        $([$($generics:tt)*])? $name:ident $(<$first:tt $(, $more:tt)*>)?
        { $($variant:ident $({ $($fields:tt)* })?),* $(; $other:tt)? }
    )*) => {$(
        const _: () = {
            fn check<$($($generics)*)?>(it: &$name $(<$first $(, $more)*>)?) {
                match *it {
                    $($name::$variant { .. } => fields!(it, $name::$variant, $($($fields)*)?),)*
                    $($other => {})?
                }
            }
        };
    )*};
}

macro_rules! fields {
    ($it:ident, $name:path,) => {
        if let $name {} = $it {}
    };
    ($it:ident, $name:path, $($field:tt: $type:ty),+ $(; $rest:tt)?) => {{
        if let $name { $($field: _,)+ $($rest)? } = $it {}
        $(if let $name { $field: value, .. } = $it {
            let _: *const $type = value;
        })+
    }};
}

macro_rules! constants {
    ($($name:path: $type:ty;)*) => {
        fn check_constants() {
            $(let _: *const $type = &$name;)*
        }
    };
}

macro_rules! functions {
    ($(
        $([$($generics:tt)*])? $($name:ident)::+ ($($input:ty),*) $(.$awaited:ident)? -> $output:ty;
    )*) => {$(
        const _: () = {
            fn check<$($($generics)*)?>() {
                let _: $output = $($name)::+($(any::<$input>()),*) $(.$awaited())?;
            }
        };
    )*};
}

macro_rules! traits {
    ($($($name:ident)+: [$($bounds:tt)+];)*) => {$(
        const _: () = {
            fn implements<T: $($bounds)+>() {}
            $(let _ = implements::<$name>;)+
        };
    )*};
}
