//! Tells whether work has failed, although `run` accepts work with a result of any type.

use std::any::type_name;
use std::hash::{BuildHasher as _, RandomState};
use std::mem::discriminant;

/// Whether this is the `Err` of a `Result`. No trait can be implemented one way for `Result` and another for all
/// other types, so this compares the names of the types, and then their variants.
pub(super) fn is_error<T>(outcome: &T) -> bool {
    let without_parameters = |name: &'static str| name.split('<').next();
    if without_parameters(type_name::<T>()) != without_parameters(type_name::<Result<(), ()>>()) {
        return false;
    }
    // Discriminants of different types can be compared only by their hashes.
    let hasher = RandomState::new();
    hasher.hash_one(discriminant(outcome)) == hasher.hash_one(discriminant(&Err::<(), ()>(())))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::io;

    use super::*;

    #[test]
    fn only_the_error_of_a_result_is_one_whatever_its_layout() {
        assert!(is_error(&Err::<u64, _>(io::Error::other("late"))));
        assert!(is_error(&Err::<(), Box<str>>("late".into())));
        assert!(is_error(&Err::<Infallible, _>(0_u8)));
        assert!(!is_error(&Ok::<_, io::Error>(Err::<(), ()>(()))));
        assert!(!is_error(&Ok::<_, Infallible>("done".to_owned())));
        assert!(!is_error(&Some(Err::<(), ()>(()))) && !is_error(&None::<u8>) && !is_error(&1));
    }
}
