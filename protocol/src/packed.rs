//! Field wrappers that fix our format, whatever features rkyv has.
//!
//! Our bytes are those of rkyv's features `little_endian`, `pointer_width_32` and `unaligned`. But Cargo
//! unites a crate's features over a whole build, so setting them here would change the format of the
//! user's own archives. Instead, every field that they would affect names a wrapper:
//!
//! | field | `#[rkyv(with = ...)]` |
//! |---|---|
//! | an integer of several bytes, `String`, `Vec<T>` | `Packed` |
//! | `Vec<T>`, if `T` needs the wrapper `W` | `Each<W>` |
//! | `Option<T>`, if `T` needs `W` | rkyv's `Map<W>` |
//! | `(A, T)`, if `T` needs `W` | `Second<W>` |
//!
//! A field that lacks its wrapper fails the library's build: see `assert_packed`.

#[expect(unsafe_code, reason = "rkyv reads and writes through raw pointers")]
mod raw;

use alloc::string::String;
use alloc::vec::Vec;
use core::marker::PhantomData;

use rkyv::munge::munge;
use rkyv::rancor::{Fallible, ResultExt as _, Source};
use rkyv::rend::unaligned::{i64_ule, u16_ule, u32_ule, u64_ule};
use rkyv::ser::{Allocator, Writer};
use rkyv::tuple::ArchivedTuple2;
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Archive, Deserialize, Place, Serialize, SerializeUnsized};

pub use self::raw::{List, Text};

/// The wrapper of integers, strings, and lists whose items need no wrapper.
#[derive(Debug)]
pub struct Packed;

/// The wrapper of a list whose items need the wrapper `W`.
#[derive(Debug)]
pub struct Each<W>(PhantomData<W>);

/// The wrapper of a pair whose second part needs the wrapper `W`.
#[derive(Debug)]
pub struct Second<W>(PhantomData<W>);

/// Fails the build if an archived type has a field that depends on rkyv's features.
///
/// With rkyv's defaults, every such field is aligned to at least two bytes, and so is the type around it.
/// The server sets `unaligned` for its own types, so only a build without the server can fail, such as
/// that of `make crates`.
pub(crate) const fn assert_packed<Archived>() {
    const { assert!(align_of::<Archived>() == 1, "a field lacks its wrapper: see `packed`") }
}

/// Writes the contents of a list or a string, and returns their position.
#[inline]
fn write_contents<T, S>(contents: &T, serializer: &mut S) -> Result<u32, S::Error>
where
    T: SerializeUnsized<S> + ?Sized,
    S: Fallible<Error: Source> + ?Sized,
{
    u32::try_from(contents.serialize_unsized(serializer)?).into_error()
}

macro_rules! integers {
    ($($native:ty => $archived:ty),*) => {$(
        impl ArchiveWith<$native> for Packed {
            type Archived = $archived;
            type Resolver = ();

            #[inline]
            fn resolve_with(field: &$native, (): (), out: Place<$archived>) {
                raw::write_integer(<$archived>::from_native(*field), out);
            }
        }

        impl<S: Fallible + ?Sized> SerializeWith<$native, S> for Packed {
            #[inline]
            fn serialize_with(_: &$native, _: &mut S) -> Result<(), S::Error> {
                Ok(())
            }
        }

        impl<D: Fallible + ?Sized> DeserializeWith<$archived, $native, D> for Packed {
            #[inline]
            fn deserialize_with(field: &$archived, _: &mut D) -> Result<$native, D::Error> {
                Ok(field.to_native())
            }
        }
    )*};
}

integers!(u16 => u16_ule, u32 => u32_ule, u64 => u64_ule, i64 => i64_ule);

impl ArchiveWith<String> for Packed {
    type Archived = Text;
    /// The position of the contents, unless they are inline.
    type Resolver = Option<u32>;

    #[inline]
    fn resolve_with(field: &String, position: Option<u32>, out: Place<Text>) {
        match position {
            Some(position) => Text::write_pointer(position, field.len(), out),
            None => Text::write_inline(field, out),
        }
    }
}

impl<S: Fallible<Error: Source> + Writer + ?Sized> SerializeWith<String, S> for Packed {
    fn serialize_with(field: &String, serializer: &mut S) -> Result<Option<u32>, S::Error> {
        if field.len() <= Text::INLINE_LEN_MAX {
            return Ok(None);
        }
        write_contents(field.as_str(), serializer).map(Some)
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<Text, String, D> for Packed {
    fn deserialize_with(field: &Text, _: &mut D) -> Result<String, D::Error> {
        Ok(String::from(&**field))
    }
}

impl<T: Archive> ArchiveWith<Vec<T>> for Packed {
    type Archived = List<T::Archived>;
    type Resolver = u32;

    #[inline]
    fn resolve_with(field: &Vec<T>, position: u32, out: Place<Self::Archived>) {
        List::write_pointer(position, field.len(), out);
    }
}

impl<T, S> SerializeWith<Vec<T>, S> for Packed
where
    T: Serialize<S>,
    S: Fallible<Error: Source> + Allocator + Writer + ?Sized,
{
    #[inline]
    fn serialize_with(field: &Vec<T>, serializer: &mut S) -> Result<u32, S::Error> {
        write_contents(field.as_slice(), serializer)
    }
}

impl<A: Deserialize<T, D>, T, D: Fallible + ?Sized> DeserializeWith<List<A>, Vec<T>, D> for Packed {
    #[inline]
    fn deserialize_with(field: &List<A>, deserializer: &mut D) -> Result<Vec<T>, D::Error> {
        field.deserialize(deserializer)
    }
}

impl<T, W: ArchiveWith<T>> ArchiveWith<Vec<T>> for Each<W> {
    type Archived = List<W::Archived>;
    type Resolver = u32;

    fn resolve_with(field: &Vec<T>, position: u32, out: Place<Self::Archived>) {
        List::write_pointer(position, field.len(), out);
    }
}

impl<T, W, S> SerializeWith<Vec<T>, S> for Each<W>
where
    W: SerializeWith<T, S>,
    S: Fallible<Error: Source> + Allocator + Writer + ?Sized,
{
    fn serialize_with(field: &Vec<T>, serializer: &mut S) -> Result<u32, S::Error> {
        write_contents(raw::wrap_each::<T, W>(field), serializer)
    }
}

impl<A, T, W, D> DeserializeWith<List<A>, Vec<T>, D> for Each<W>
where
    W: DeserializeWith<A, T, D>,
    D: Fallible + ?Sized,
{
    fn deserialize_with(field: &List<A>, deserializer: &mut D) -> Result<Vec<T>, D::Error> {
        let mut items = Vec::with_capacity(field.len());
        for item in field.iter() {
            items.push(W::deserialize_with(item, deserializer)?);
        }
        Ok(items)
    }
}

impl<F: Archive, T, W: ArchiveWith<T>> ArchiveWith<(F, T)> for Second<W> {
    type Archived = ArchivedTuple2<F::Archived, W::Archived>;
    type Resolver = (F::Resolver, W::Resolver);

    fn resolve_with(pair: &(F, T), resolvers: Self::Resolver, out: Place<Self::Archived>) {
        munge!(let ArchivedTuple2(first_out, second_out) = out);
        pair.0.resolve(resolvers.0, first_out);
        W::resolve_with(&pair.1, resolvers.1, second_out);
    }
}

impl<F, T, W, S> SerializeWith<(F, T), S> for Second<W>
where
    F: Serialize<S>,
    W: SerializeWith<T, S>,
    S: Fallible + ?Sized,
{
    fn serialize_with(pair: &(F, T), serializer: &mut S) -> Result<Self::Resolver, S::Error> {
        Ok((pair.0.serialize(serializer)?, W::serialize_with(&pair.1, serializer)?))
    }
}

impl<A, B, F, T, W, D> DeserializeWith<ArchivedTuple2<A, B>, (F, T), D> for Second<W>
where
    A: Deserialize<F, D>,
    W: DeserializeWith<B, T, D>,
    D: Fallible + ?Sized,
{
    fn deserialize_with(
        pair: &ArchivedTuple2<A, B>,
        deserializer: &mut D,
    ) -> Result<(F, T), D::Error> {
        Ok((pair.0.deserialize(deserializer)?, W::deserialize_with(&pair.1, deserializer)?))
    }
}
