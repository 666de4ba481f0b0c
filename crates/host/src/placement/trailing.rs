//! The encoding of the structs of the catalog that have got further fields.

/// Implements `Serialize` for a struct as a list of its fields. A reader of catalog format 1 refuses
/// fields that it does not know. So the list ends with the last one after the semicolon that differs from its
/// default.
macro_rules! serialize_trailing {
    ($name:ident: $($first:ident),+; $($later:ident),+) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeTuple;
                fn is_set<T: Default + PartialEq>(value: &T) -> bool {
                    *value != T::default()
                }
                let Self { $($first,)+ $($later,)+ } = self;
                let count = [$(is_set($later)),+].iter().rposition(|&it| it).map_or(0, |it| it + 1);
                let mut list = out.serialize_tuple([$(stringify!($first)),+].len() + count)?;
                $(list.serialize_element($first)?;)+
                let mut remaining = 0..count;
                $(if remaining.next().is_some() {
                    list.serialize_element($later)?;
                })+
                list.end()
            }
        }
    };
}

pub(super) use serialize_trailing;
