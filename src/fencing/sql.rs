//! Maps fencing tokens to SQL `BIGINT` for `postgres` and `sqlx`. Decoding fails for a number that is not a valid
//! token, such as 0.

#[cfg(feature = "postgres")]
mod for_postgres {
    use std::error::Error;

    use postgres_types::{FromSql, IsNull, ToSql, Type, accepts, to_sql_checked};
    use tokio_util::bytes::BytesMut;

    use crate::protocol::token::FencingToken;

    impl ToSql for FencingToken {
        fn to_sql(&self, kind: &Type, to: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
            self.as_i64().to_sql(kind, to)
        }

        accepts!(INT8);
        to_sql_checked!();
    }

    impl FromSql<'_> for FencingToken {
        fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
            Ok(i64::from_sql(kind, raw)?.try_into()?)
        }

        accepts!(INT8);
    }
}

#[cfg(feature = "sqlx")]
mod for_sqlx {
    use sqlx::encode::IsNull;
    use sqlx::error::BoxDynError;
    use sqlx::{Database, Decode, Encode, Type};

    use crate::protocol::token::FencingToken;

    impl<D: Database> Type<D> for FencingToken
    where
        i64: Type<D>,
    {
        fn type_info() -> D::TypeInfo {
            i64::type_info()
        }

        fn compatible(kind: &D::TypeInfo) -> bool {
            i64::compatible(kind)
        }
    }

    impl<'q, D: Database> Encode<'q, D> for FencingToken
    where
        i64: Encode<'q, D>,
    {
        fn encode_by_ref(&self, to: &mut D::ArgumentBuffer) -> Result<IsNull, BoxDynError> {
            self.as_i64().encode(to)
        }
    }

    impl<'r, D: Database> Decode<'r, D> for FencingToken
    where
        i64: Decode<'r, D>,
    {
        fn decode(value: D::ValueRef<'r>) -> Result<Self, BoxDynError> {
            Ok(i64::decode(value)?.try_into()?)
        }
    }
}
