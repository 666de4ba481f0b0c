//! The conversion of command results to bytes and back.

use bytes::{Buf, Bytes};

/// A type that a command can have as its result.
///
/// All hosts store the result of a command as bytes until the caller of
/// [`write`](crate::Replicated::write) has received it. If a host has to send the command again,
/// for example to a new leader, the command is not applied again. The caller then receives the
/// stored result.
pub trait Output: Sized + Send + 'static {
    /// Converts the result to bytes.
    fn into_bytes(self) -> Bytes;

    /// Converts bytes from [`into_bytes`](Self::into_bytes) back to the result. Returns `None` if
    /// the bytes are invalid.
    fn from_bytes(bytes: &Bytes) -> Option<Self>;

    /// Converts a list of results to bytes. This exists so that a `Vec<u8>` stays as it is.
    #[doc(hidden)]
    fn list_into_bytes(list: Vec<Self>) -> Bytes {
        joined(list.into_iter().map(Self::into_bytes))
    }

    /// Reverses `list_into_bytes`. Returns `None` if the bytes are invalid.
    #[doc(hidden)]
    fn list_from_bytes(bytes: &Bytes) -> Option<Vec<Self>> {
        let (mut rest, mut list) = (bytes.clone(), Vec::new());
        while !rest.is_empty() {
            list.push(next(&mut rest)?);
        }
        Some(list)
    }
}

impl Output for () {
    fn into_bytes(self) -> Bytes {
        Bytes::new()
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
}

impl Output for Bytes {
    fn into_bytes(self) -> Bytes {
        self
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        Some(bytes.clone())
    }
}

/// Encodes each element with its size (8 bytes) in front of it. A `Vec<u8>` stays as it is.
impl<T: Output> Output for Vec<T> {
    fn into_bytes(self) -> Bytes {
        T::list_into_bytes(self)
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        T::list_from_bytes(bytes)
    }
}

macro_rules! tuples {
    ($(($($part:ident $at:tt),*))*) => {$(
        /// Encodes each part with its size (8 bytes) in front of it.
        impl<$($part: Output),*> Output for ($($part,)*) {
            fn into_bytes(self) -> Bytes {
                joined([$(self.$at.into_bytes()),*])
            }

            fn from_bytes(bytes: &Bytes) -> Option<Self> {
                let mut rest = bytes.clone();
                let parts = ($(next::<$part>(&mut rest)?,)*);
                rest.is_empty().then_some(parts)
            }
        }
    )*};
}

tuples!((A 0) (A 0, B 1) (A 0, B 1, C 2) (A 0, B 1, C 2, D 3) (A 0, B 1, C 2, D 3, E 4) (A 0, B 1, C 2, D 3, E 4, F 5));

/// Concatenates the parts, each with its size (8 bytes) in front of it.
fn joined(parts: impl IntoIterator<Item = Bytes>) -> Bytes {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(&part);
    }
    bytes.into()
}

/// Decodes the first part that `joined` has written, and removes it from `rest`. Returns `None` if
/// the bytes are invalid.
fn next<T: Output>(rest: &mut Bytes) -> Option<T> {
    let length = usize::try_from(rest.try_get_u64_le().ok()?).ok()?;
    if length > rest.len() {
        return None;
    }
    T::from_bytes(&rest.split_to(length))
}

/// Has 8 bytes on all machines.
impl Output for usize {
    fn into_bytes(self) -> Bytes {
        (self as u64).into_bytes()
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        u64::from_bytes(bytes)?.try_into().ok()
    }
}

impl Output for u8 {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&[self])
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        match **bytes {
            [byte] => Some(byte),
            _ => None,
        }
    }

    fn list_into_bytes(list: Vec<Self>) -> Bytes {
        list.into()
    }

    fn list_from_bytes(bytes: &Bytes) -> Option<Vec<Self>> {
        Some(bytes.to_vec())
    }
}

impl Output for String {
    fn into_bytes(self) -> Bytes {
        self.into()
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        Self::from_utf8(bytes.to_vec()).ok()
    }
}

impl Output for bool {
    fn into_bytes(self) -> Bytes {
        Bytes::from_static(if self { &[1] } else { &[0] })
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        match **bytes {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Output for $integer {
            fn into_bytes(self) -> Bytes {
                Bytes::copy_from_slice(&self.to_le_bytes())
            }

            fn from_bytes(bytes: &Bytes) -> Option<Self> {
                Some(Self::from_le_bytes((**bytes).try_into().ok()?))
            }
        }
    )*};
}

integers!(u16, u32, u64, u128, i8, i16, i32, i64, i128);

/// Encodes `None` as an empty byte string. Encodes `Some` as the byte 1, followed by the value.
impl<T: Output> Output for Option<T> {
    fn into_bytes(self) -> Bytes {
        self.map_or_else(Bytes::new, |value| tagged(1, value.into_bytes()))
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        match untagged(bytes) {
            None => Some(None),
            Some((1, value)) => T::from_bytes(&value).map(Some),
            Some(_) => None,
        }
    }
}

/// Encodes `Ok` as the byte 1, followed by the value. Encodes `Err` as the byte 0, followed by the
/// error.
impl<T: Output, E: Output> Output for Result<T, E> {
    fn into_bytes(self) -> Bytes {
        match self {
            Ok(value) => tagged(1, value.into_bytes()),
            Err(error) => tagged(0, error.into_bytes()),
        }
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        match untagged(bytes)? {
            (0, error) => E::from_bytes(&error).map(Err),
            (1, value) => T::from_bytes(&value).map(Ok),
            _ => None,
        }
    }
}

fn tagged(tag: u8, value: Bytes) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + value.len());
    bytes.push(tag);
    bytes.extend_from_slice(&value);
    bytes.into()
}

fn untagged(bytes: &Bytes) -> Option<(u8, Bytes)> {
    let tag = bytes.first()?;
    Some((*tag, bytes.slice(1..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_come_back_from_bytes() {
        fn check<T: Output + Clone + PartialEq + std::fmt::Debug>(values: &[T]) {
            for value in values {
                let bytes = value.clone().into_bytes();
                assert_eq!(T::from_bytes(&bytes).as_ref(), Some(value));
            }
        }
        check(&[()]);
        check(&[true, false]);
        check(&[0, 7, u64::MAX]);
        check(&[-1_i32, 0]);
        check(&["", "text"].map(String::from));
        check(&[None, Some(Bytes::new()), Some(Bytes::from_static(b"x"))]);
        check(&[Ok(None), Ok(Some(3_u8)), Err("no".to_owned())]);
        check(&[
            vec![],
            vec![
                (7_usize, String::new(), vec![1_u8, 2]),
                (0, "x".to_owned(), vec![]),
            ],
        ]);
        check(&[vec![(), ()]]);
        assert_eq!(vec![1_u8, 2].into_bytes(), [1, 2][..]);
    }

    #[test]
    fn other_bytes_are_no_result() {
        let bytes = Bytes::from_static(&[2, 0xff]);
        assert_eq!(<()>::from_bytes(&bytes), None);
        assert_eq!(Vec::<u16>::from_bytes(&vec![9; 10].into()), None);
        assert_eq!(bool::from_bytes(&bytes), None);
        assert_eq!(u64::from_bytes(&bytes), None);
        assert_eq!(String::from_bytes(&bytes), None);
        assert_eq!(Option::<()>::from_bytes(&bytes), None);
        assert_eq!(Result::<(), ()>::from_bytes(&bytes), None);
    }
}
