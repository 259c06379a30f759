//! A serde serializer that reports the names and numbers in a value, in the order of its encoding.

use std::fmt::Display;

use serde::de::value::Error;
use serde::{Serialize, Serializer, ser};

/// One element of a serialized value.
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "only the tests read more than the variants")
)]
pub(super) enum Token<'a> {
    /// The name of an enum, and that of its variant.
    Variant(&'static str, &'static str),
    /// The name of the field whose value follows.
    Field(&'static str),
    /// The name of a newtype, `None` or `Some`.
    Word(&'static str),
    /// A number, boolean or string, and the name of its type.
    Scalar(&'a dyn Display, &'static str),
    Bytes(&'a [u8]),
    /// The start of a struct, tuple, sequence or map.
    Open(char),
    Close(char),
}

/// Calls `visit` for each token of `value`.
pub(super) fn for_each_token(
    value: &impl Serialize,
    visit: &mut dyn FnMut(Token<'_>),
) -> Result<(), Error> {
    value.serialize(&mut Tokenizer(visit))
}

struct Tokenizer<'v>(&'v mut dyn FnMut(Token<'_>));

impl Tokenizer<'_> {
    fn emit(&mut self, token: Token<'_>) -> &mut Self {
        (self.0)(token);
        self
    }

    fn enclose<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(self.emit(Token::Open('(')))?;
        self.emit(Token::Close(')'));
        Ok(())
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<(), Error> {
            self.emit(Token::Scalar(&value, stringify!($type)));
            Ok(())
        }
    )*};
}

impl Serializer for &mut Tokenizer<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_f32(f32) serialize_f64(f64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.emit(Token::Bytes(bytes));
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit_struct("None")
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.serialize_newtype_struct("Some", value)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.serialize_unit_struct("()")
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<(), Error> {
        self.emit(Token::Word(name));
        Ok(())
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<(), Error> {
        self.emit(Token::Variant(name, variant));
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.emit(Token::Word(name)).enclose(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.emit(Token::Variant(name, variant)).enclose(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self.emit(Token::Open('[')))
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self.emit(Token::Open('(')))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self.emit(Token::Word(name)).emit(Token::Open('(')))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self
            .emit(Token::Variant(name, variant))
            .emit(Token::Open('(')))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self.emit(Token::Open('[')))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self.emit(Token::Open('{')))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(self
            .emit(Token::Variant(name, variant))
            .emit(Token::Open('{')))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compound {
    ($kind:ident, $close:literal, $($method:ident($($field:ident)?))*) => {
        impl ser::$kind for &mut Tokenizer<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: &'static str,)? value: &T) -> Result<(), Error> {
                $(self.emit(Token::Field($field));)?
                value.serialize(&mut **self)
            })*

            fn end(self) -> Result<(), Error> {
                self.emit(Token::Close($close));
                Ok(())
            }
        }
    };
}

compound!(SerializeSeq, ']', serialize_element());
compound!(SerializeTuple, ')', serialize_element());
compound!(SerializeTupleStruct, ')', serialize_field());
compound!(SerializeTupleVariant, ')', serialize_field());
compound!(SerializeMap, ']', serialize_key() serialize_value());
compound!(SerializeStruct, '}', serialize_field(name));
compound!(SerializeStructVariant, '}', serialize_field(name));
