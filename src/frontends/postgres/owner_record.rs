//! The record in the database that names the cluster which owns the table. It is a large object, because that is the
//! only lasting state which a user can create without privileges. No session holds it, so it works through a pooler.
use std::fmt;

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use orbweb_protocol::identity::ClusterId;

/// Distinguishes a record from a large object of the application.
const MARKER: &str = "orbweb-outbox";
/// More than a record with the longest cluster name needs.
const RECORD_BYTES_MAX: i32 = 256;

/// The owner of a table. Its text starts with the id, at a fixed width, so that an operator can overwrite just that.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnerRecord {
    /// The cluster's random id.
    pub id: ClusterId,
    /// When the ownership ends unless it is renewed, in Unix seconds by the database's clock. `None` = never.
    pub expires_at: Option<i64>,
    /// The cluster's name.
    pub name: String,
}

impl OwnerRecord {
    /// Parses the first line. The end of an earlier, longer record may follow it.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(bytes).ok()?.lines().next()?.split(' ');
        let id = fields.next()?.parse().ok()?;
        fields.next().filter(|marker| *marker == MARKER)?;
        let expires_at = match fields.next()? {
            "never" => None,
            seconds => Some(seconds.parse().ok()?),
        };
        Some(Self { id, expires_at, name: fields.next()?.to_owned() })
    }
}

impl fmt::Display for OwnerRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expires_at = self.expires_at.map_or("never".to_owned(), |at| at.to_string());
        writeln!(f, "{} {MARKER} {expires_at} {}", self.id, self.name)
    }
}

/// The large object of one table, by its OID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnerObject(pub u32);

impl OwnerObject {
    /// Derives the OID from the names of the database, the schema and the table, so that it survives a dump. It is in
    /// the highest quarter, which PostgreSQL assigns last.
    pub async fn of_table(client: &Client, table: &str) -> Result<Self, Error> {
        let query = "SELECT hashtext(concat_ws(' ', current_database(), n.nspname, c.relname)) \
             FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = $1::regclass";
        let hash: i32 = client.query_typed_one(query, &[(&table, Type::TEXT)]).await?.try_get(0)?;
        Ok(Self(hash.cast_unsigned() | 0xc000_0000))
    }

    /// Returns the object's first bytes if it exists, and the database's time in Unix seconds.
    pub async fn read(self, client: &Client) -> Result<(Option<Vec<u8>>, i64), Error> {
        let query = format!(
            "SELECT (SELECT lo_get(oid, 0, {RECORD_BYTES_MAX}) FROM pg_largeobject_metadata WHERE oid = $1), \
             extract(epoch FROM clock_timestamp())::bigint"
        );
        let row = client.query_typed_one(&query, &[(&self.0, Type::OID)]).await?;
        Ok((row.try_get(0)?, row.try_get(1)?))
    }

    /// Creates the object. Fails if another cluster has just done so. All users get access, because the nodes' user may
    /// change, and any user could already stop the nodes by taking their advisory lock.
    pub async fn create(self, client: &Client, record: &OwnerRecord) -> Result<(), Error> {
        let Self(oid) = self;
        let hex: String = record.to_string().bytes().map(|byte| format!("{byte:02x}")).collect();
        let statements = format!(
            "SELECT lo_from_bytea({oid}, decode('{hex}', 'hex')); GRANT SELECT, UPDATE ON LARGE OBJECT {oid} TO PUBLIC"
        );
        client.batch_execute(&statements).await
    }

    /// Replaces the bytes that were read. Returns false if somebody has changed them since.
    pub async fn replace(
        self,
        client: &Client,
        read: &[u8],
        record: &OwnerRecord,
    ) -> Result<bool, Error> {
        let query =
            format!("SELECT lo_put($1, 0, $2) WHERE lo_get($1, 0, {RECORD_BYTES_MAX}) = $3");
        let text = record.to_string().into_bytes();
        let params: &[_] =
            &[(&self.0 as _, Type::OID), (&text as _, Type::BYTEA), (&read as _, Type::BYTEA)];
        Ok(client.execute_typed(&query, params).await? == 1)
    }

    /// The SQL with which an operator moves the table to a cluster.
    pub fn move_statement(self, cluster_id: ClusterId) -> String {
        format!("SELECT lo_put({}, 0, '{cluster_id}');", self.0)
    }
}
