//! The protocol's field wrappers against rkyv's own types. The test is here because this crate gives rkyv
//! the features whose format the wrappers must have.

use leasehold_protocol::codec::{decode, encode};
use leasehold_protocol::packed::{Each, Packed, Second};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use rkyv::with::Map;
use rkyv::{Archive, Deserialize, Serialize};

/// Declares the same fields with and without their wrappers, and a strategy for their values.
macro_rules! twins {
    ($($field:ident: $type:ty, $wrapper:ty, $values:expr;)*) => {
        #[derive(Archive, Serialize, Deserialize, Clone, Debug)]
        struct Plain { $($field: $type),* }

        #[derive(Archive, Serialize, Deserialize, Debug, PartialEq)]
        struct Wrapped { $(#[rkyv(with = $wrapper)] $field: $type),* }

        fn wrap(plain: Plain) -> Wrapped {
            Wrapped { $($field: plain.$field),* }
        }

        fn samples() -> impl Strategy<Value = Plain> {
            ($($values),*).prop_map(|($($field),*)| Plain { $($field),* })
        }
    };
}

twins! {
    short: u16, Packed, any::<u16>();
    medium: u32, Packed, any::<u32>();
    long: u64, Packed, any::<u64>();
    signed: Option<i64>, Map<Packed>, any::<Option<i64>>();
    bytes: Vec<u8>, Packed, vec(any::<u8>(), 0..20);
    flags: Vec<bool>, Packed, vec(any::<bool>(), 0..3);
    text: String, Packed, texts();
    optional_text: Option<String>, Map<Packed>, proptest::option::of(texts());
    names: Vec<String>, Each<Packed>, vec(texts(), 0..3);
    table: Vec<Vec<u64>>, Each<Each<Packed>>, vec(vec(any::<u64>(), 0..3), 0..3);
    pairs: Vec<(u8, Option<u64>)>, Each<Second<Map<Packed>>>, vec(any::<(u8, Option<u64>)>(), 0..3);
}

fn texts() -> impl Strategy<Value = String> {
    prop_oneof![vec(any::<char>(), 0..6), vec(any::<char>(), 0..50)].prop_map(String::from_iter)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(1_000) })]

    #[test]
    fn the_wrappers_write_and_read_the_bytes_of_rkyv(plain in samples()) {
        let bytes = encode(&plain);
        let wrapped = wrap(plain);
        prop_assert_eq!(&encode(&wrapped), &bytes);
        prop_assert_eq!(decode(&bytes), Ok(wrapped));
    }

    #[test]
    fn the_wrappers_judge_damaged_bytes_as_rkyv_does(
        plain in samples(),
        flips in vec((any::<Index>(), 0..8), 20),
    ) {
        let intact = encode(&plain);
        for (place, bit) in flips {
            let mut bytes = intact.clone();
            *place.get_mut(&mut bytes) ^= 1_u8 << bit;
            prop_assert_eq!(decode(&bytes), decode(&bytes).map(wrap));
        }
    }
}

#[test]
fn texts_have_the_bytes_of_rkyv_wherever_their_length_needs_another_bit() {
    #[derive(Archive, Serialize, Deserialize, Debug, PartialEq)]
    struct WrappedText(#[rkyv(with = Packed)] String);

    for len in (0..=22).flat_map(|bits| (1 << bits) - 1..=(1 << bits) + 1) {
        let text = WrappedText("x".repeat(len));
        let bytes = encode(&text.0);
        assert!(encode(&text) == bytes, "writing {len} bytes");
        assert!(decode(&bytes) == Ok(text), "reading {len} bytes");
    }
}
