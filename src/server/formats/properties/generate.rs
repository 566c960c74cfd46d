//! Generates random values for property tests, and tracks which enum variants have occurred. A
//! macro builds each generator from a list of the type's variants and fields. Proptest strategies
//! are not used, because they would be slow to compile for this many types.

use bytes::Bytes;
use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The minimum number of cases per property, even if all variants occur sooner.
const CASES_MIN: usize = 5_000;

/// The maximum number of cases per property. The rarest variants occur about once in 10,000 cases,
/// so a variant that is still missing at this limit is assumed to be unreachable.
const CASES_MAX: usize = 1_000_000;

/// The maximum total number of list items in one value. It bounds recursive types, and keeps a
/// failing case readable.
const ITEMS_MAX: u64 = 24;

/// The maximum number of attempts in `Source::such_that`. The first attempt usually succeeds.
const ATTEMPTS_MAX: usize = 1_000;

/// The name of a type, and of one of its variants.
pub(super) type Variant = (&'static str, &'static str);

/// A type that can be generated randomly.
pub(super) trait Generate {
    fn generate(source: &mut Source) -> Self;
}

/// A random number generator that also records which variants have been generated.
#[derive(Default)]
pub(super) struct Source {
    state: u64,
    items_left: u64,
    /// The variants in the value that is being generated.
    chosen: Vec<Variant>,
    /// The variants that have not been generated yet, for each type seen so far.
    missing: BTreeMap<&'static str, BTreeSet<&'static str>>,
}

impl Source {
    /// Returns 64 random bits from SplitMix64. The algorithm is implemented here because its output
    /// must never change: the corpus in `fuzz/seeds` is generated from it. A library could change
    /// its output in an update.
    fn bits(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mix = |bits: u64, shift: u32, factor| (bits ^ (bits >> shift)).wrapping_mul(factor);
        mix(mix(mix(self.state, 30, 0xbf58_476d_1ce4_e5b9), 27, 0x94d0_49bb_1331_11eb), 31, 1)
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.bits() % end
    }

    pub(super) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }

    pub(super) fn any<T: Generate>(&mut self) -> T {
        T::generate(self)
    }

    /// Generates a value that satisfies `is_valid`. Variants in rejected values are not recorded.
    pub(super) fn such_that<T: Generate>(&mut self, is_valid: impl Fn(&T) -> bool) -> T {
        let chosen = self.chosen.len();
        let items_left = self.items_left;
        for _ in 0..ATTEMPTS_MAX {
            let value = self.any();
            if is_valid(&value) {
                return value;
            }
            self.chosen.truncate(chosen);
            self.items_left = items_left;
        }
        panic!("no valid {} was generated", type_name::<T>());
    }

    /// Records that `variant` of `T` was generated. `all` lists every variant of `T`.
    pub(super) fn record<T>(&mut self, variant: &'static str, all: &[&'static str]) {
        self.missing.entry(type_name::<T>()).or_insert_with(|| all.iter().copied().collect());
        self.chosen.push((type_name::<T>(), variant));
    }
}

/// Calls `check` repeatedly, passing a random value and the list of enum variants in that value.
/// Continues until every variant of `T` and of its nested types has occurred. Panics if some
/// variant never occurs.
pub(super) fn for_all<T: Generate>(seed: u64, mut check: impl FnMut(T, &[Variant])) {
    let mut source = Source { state: seed, ..Source::default() };
    for case in 1..=CASES_MAX {
        source.items_left = source.below(ITEMS_MAX + 1);
        check(source.any(), &source.chosen);
        for (name, variant) in source.chosen.drain(..) {
            source.missing.entry(name).or_default().remove(variant);
        }
        if case >= CASES_MIN && source.missing.values().all(BTreeSet::is_empty) {
            return;
        }
    }
    source.missing.retain(|_, variants| !variants.is_empty());
    panic!("never generated: {:?}", source.missing);
}

/// Implements [`Generate`] for enums and structs. List each type's variants and fields, without the
/// field types. Write `field = function` to use a custom generator for a field with constraints.
macro_rules! generators {
    (@field $source:ident $field:tt) => { $source.any() };
    (@field $source:ident $field:tt $custom:path) => { $custom($source) };
    (@struct $source:ident { $($field:tt $(= $custom:path)?),* $(,)? }) => {
        Self { $($field: generators!(@field $source $field $($custom)?)),* }
    };
    (@enum $source:ident { $(
        $variant:ident
        $(( $($item:ident $(= $custom_item:path)?),* ))?
        $({ $($field:ident $(= $custom:path)?),* })?
    ),* $(,)? }) => {{
        let all = [$(stringify!($variant)),*];
        let value = match $source.pick(&all) {
            $(stringify!($variant) => Self::$variant
                $(( $(generators!(@field $source $item $($custom_item)?)),* ))?
                $({ $($field: generators!(@field $source $field $($custom)?)),* })?,)*
            other => unreachable!("{other} is not in the list"),
        };
        // A compile error here means that the enum has a new variant. Add it to the macro call.
        let variant = match value { $(Self::$variant { .. } => stringify!($variant)),* };
        $source.record::<Self>(variant, &all);
        value
    }};
    ($($keyword:ident $name:ty { $($body:tt)* })*) => {$(
        impl Generate for $name {
            fn generate(source: &mut Source) -> Self {
                generators!(@$keyword source { $($body)* })
            }
        }
    )*};
}
pub(super) use generators;

/// Implements `Generate` for integers. MessagePack encodes each integer width differently, so the
/// generator covers all widths and favours the boundaries between them.
macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Generate for $number {
            fn generate(source: &mut Source) -> $number {
                let largest = u64::MAX >> (64 - source.pick(&[1, 5, 7, 8, 15, 16, 31, 32, 63, 64]));
                let random = source.bits() & largest;
                source.pick(&[random, random, largest, largest.wrapping_add(1)]) as $number
            }
        }
    )*};
}
numbers!(u8, u16, u32, u64);

/// Implements [`Generate`] by converting a generated value of another type.
macro_rules! conversions {
    ($($name:ty = $convert:expr;)*) => {$(
        impl Generate for $name {
            fn generate(source: &mut Source) -> Self {
                let convert = $convert;
                convert(source.any())
            }
        }
    )*};
}
pub(super) use conversions;

conversions! {
    i64 = |(bits, is_inverted): (u64, bool)| if is_inverted { !bits } else { bits }.cast_signed();
    u128 = |(high, low): (u64, u64)| u128::from(high) << 64 | u128::from(low);
    Arc<str> = |text: String| text.into();
    // Limit durations to `u32::MAX` microseconds, so that every wire format can encode them without
    // clamping.
    Duration = |micros: u32| Duration::from_micros(micros.into());
}

impl Generate for bool {
    fn generate(source: &mut Source) -> bool {
        source.below(2) == 1
    }
}

impl Generate for Bytes {
    fn generate(source: &mut Source) -> Bytes {
        // Sometimes test the boundary at 256 bytes, where the length prefix grows to two bytes.
        let length = if source.below(32) == 0 { 255 + source.below(2) } else { source.below(6) };
        (0..length).map(|_| source.bits() as u8).collect()
    }
}

/// Generates at most 64 bytes, so that the string is short enough for any field that holds a name.
impl Generate for String {
    fn generate(source: &mut Source) -> String {
        let letters = ['a', 'Z', '0', ' ', '"', '\\', '\n', '\0', 'é', '\u{85}', '語', '𝄞', '𐍈'];
        (0..source.pick(&[0, 1, 2, 3, 5, 16])).map(|_| source.pick(&letters)).collect()
    }
}

pub(super) fn not_empty<T: Generate + AsRef<[u8]>>(source: &mut Source) -> T {
    source.such_that(|value: &T| !value.as_ref().is_empty())
}

impl<T: Generate> Generate for Option<T> {
    fn generate(source: &mut Source) -> Self {
        generators!(@enum source { None, Some(value) })
    }
}

impl<T: Generate, E: Generate> Generate for Result<T, E> {
    fn generate(source: &mut Source) -> Self {
        generators!(@enum source { Ok(value), Err(error) })
    }
}

impl<T: Generate> Generate for Vec<T> {
    fn generate(source: &mut Source) -> Self {
        // Sometimes use 16 items, the length at which MessagePack needs a longer array header.
        let length = if source.below(32) == 0 { 16 } else { source.below(4) };
        let length = length.min(source.items_left);
        source.items_left -= length;
        source.record::<Self>(if length == 0 { "empty" } else { "filled" }, &["empty", "filled"]);
        (0..length).map(|_| source.any()).collect()
    }
}

impl<K: Generate + Ord, V: Generate> Generate for BTreeMap<K, V> {
    fn generate(source: &mut Source) -> Self {
        source.any::<Vec<(K, V)>>().into_iter().collect()
    }
}

impl<T: Generate, const N: usize> Generate for [T; N] {
    fn generate(source: &mut Source) -> Self {
        std::array::from_fn(|_| source.any())
    }
}

impl<T: Generate> Generate for Box<T> {
    fn generate(source: &mut Source) -> Self {
        Box::new(source.any())
    }
}

impl<T: Generate> Generate for Arc<T> {
    fn generate(source: &mut Source) -> Self {
        Arc::new(source.any())
    }
}

impl<A: Generate, B: Generate> Generate for (A, B) {
    fn generate(source: &mut Source) -> Self {
        (source.any(), source.any())
    }
}

impl<A: Generate, B: Generate, C: Generate> Generate for (A, B, C) {
    fn generate(source: &mut Source) -> Self {
        (source.any(), source.any(), source.any())
    }
}

#[test]
#[should_panic(expected = "{\"Some\"}")]
fn a_variant_that_is_never_generated_fails_the_property() {
    struct AlwaysNone;
    impl Generate for AlwaysNone {
        fn generate(source: &mut Source) -> AlwaysNone {
            source.such_that(Option::<bool>::is_none);
            AlwaysNone
        }
    }
    for_all(0, |AlwaysNone, _| ());
}
