//! Macros that turn a declaration into code that compiles only while it still holds.
//! None of that code runs.

/// Calls each function of a type with arguments of these types, for a result of this type.
macro_rules! functions {
    ($type:ty: $(
        fn $name:ident $(<$($generic:ident: $bound:path),*>)?
            ($($argument:ident: $argument_type:ty),*) $(-> $result:ty)?;
    )*) => {$(
        const _: () = {
            fn call $(<$($generic: $bound),*>)? ($($argument: $argument_type),*) $(-> $result)? {
                <$type>::$name($($argument),*)
            }
        };
    )*};
}

/// The same for `async` functions. Their futures must be `Send`, so that tasks can await them.
macro_rules! async_functions {
    ($type:ty: $(
        fn $name:ident $(<$($generic:ident: $bound:path),*>)?
            ($($argument:ident: $argument_type:ty),*) -> $result:ty;
    )*) => {$(
        const _: () = {
            fn call $(<$($generic: $bound),*>)? ($($argument: $argument_type),*)
            -> impl Future<Output = $result> {
                <$type>::$name($($argument),*)
            }
            fn spawn $(<$($generic: $bound + Send),*>)? ($($argument: $argument_type),*)
            -> impl Send {
                <$type>::$name($($argument),*)
            }
        };
    )*};
}

/// Accesses these fields. The struct may have more: programs that follow the manual do not
/// build it.
macro_rules! fields {
    ($type:ty { $($field:tt: $field_type:ty),* }) => {
        const _: fn($type) = |value| {
            $(let _: *const $field_type = &raw const value.$field;)*
        };
    };
}

/// Builds a struct with a literal and takes it apart, so a new field does not compile.
macro_rules! exhaustive_struct {
    ($type:ty { $($field:ident: $field_type:ty),* }) => {
        const _: () = {
            type This = $type;
            fn rebuild(This { $($field),* }: This) -> This {
                $(let _: *const $field_type = &raw const $field;)*
                This { $($field),* }
            }
        };
    };
}

/// Builds these variants, each with exactly these fields. The enum may have more variants.
macro_rules! variants {
    ($type:ty { $(
        $variant:ident $(($($part:ty),*))? $({ $($field:ident: $field_type:ty),* })?
    ),* }) => {
        const _: () = {
            type This = $type;
            $(variants!(@one $variant $(($($part),*))? $({ $($field: $field_type),* })?);)*
        };
    };
    (@one $variant:ident) => {
        const _: fn() -> This = || This::$variant;
    };
    (@one $variant:ident ($($part:ty),*)) => {
        const _: fn($($part),*) -> This = This::$variant;
    };
    (@one $variant:ident { $($field:ident: $field_type:ty),* }) => {
        const _: fn($($field_type),*) -> This = |$($field),*| This::$variant { $($field),* };
    };
}

/// Also matches the variants without a wildcard, so a new variant does not compile.
macro_rules! exhaustive_enum {
    ($type:ty { $(
        $variant:ident $(($($part:ty),*))? $({ $($field:ident: $field_type:ty),* })?
    ),* }) => {
        variants!($type { $($variant $(($($part),*))? $({ $($field: $field_type),* })?),* });
        const _: () = {
            type This = $type;
            fn visit(value: This) {
                match value {
                    $(This::$variant { .. } => {})*
                }
            }
        };
    };
}

/// Requires these traits of a type.
macro_rules! implements {
    ($type:ty: $($bound:path),*) => {
        const _: () = {
            fn require<Type: $($bound +)*>() {}
            let _ = require::<$type>;
        };
    };
}
