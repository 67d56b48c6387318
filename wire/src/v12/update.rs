//! UpdateResource (chapter 11 section 6.3).

use crate::codec::read_many;
use crate::{Codec, Cursor, DecodeError, Identifier, Name, Options};

/// What a patch is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource<'a> {
    /// A stream's topic.
    Topic(Identifier<'a>, Identifier<'a>),
    /// A stream.
    Stream(Identifier<'a>),
    /// A user.
    User(Identifier<'a>),
}

/// A patch of options; name and status count as options.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpdateResource<'a> {
    /// The target.
    pub resource: Resource<'a>,
    /// Keys that return to their defaults, 255 at most.
    pub reset: Vec<Name<'a>>,
    /// Keys that are set.
    pub options: Options<'a>,
}

impl<'a> UpdateResource<'a> {
    /// From its fields, in order.
    #[must_use]
    pub const fn new(resource: Resource<'a>, reset: Vec<Name<'a>>, options: Options<'a>) -> Self {
        Self {
            resource,
            reset,
            options,
        }
    }
}

impl<'a> Codec<'a> for UpdateResource<'a> {
    fn read(cursor: &mut Cursor<'a>, _field: &'static str) -> Result<Self, DecodeError> {
        let (field, scope) = ("scope", u8::read(cursor, "scope")?);
        let mut id = || Identifier::read(cursor, "target");
        let resource = match scope.into() {
            1 => Resource::Topic(id()?, id()?),
            2 => Resource::Stream(id()?),
            3 => Resource::User(id()?),
            value => return Err(DecodeError::Undefined { field, value }),
        };
        let count = u8::read(cursor, "reset count")?;
        let reset = read_many(cursor, count.into(), "reset key")?;
        Ok(Self::new(
            resource,
            reset,
            Options::read(cursor, "options")?,
        ))
    }

    fn write(&self, out: &mut Vec<u8>) {
        let (scope, first, second) = match self.resource {
            Resource::Topic(stream, topic) => (1, stream, Some(topic)),
            Resource::Stream(stream) => (2, stream, None),
            Resource::User(user) => (3, user, None),
        };
        out.push(scope);
        first.write(out);
        second.iter().for_each(|it| it.write(out));
        out.push(u8::try_from(self.reset.len()).expect("at most 255 keys are reset"));
        self.reset.write(out);
        self.options.write(out);
    }
}
