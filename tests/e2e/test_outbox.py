"""Rows of a PostgreSQL table are published exactly once and in order, whichever node dies."""

import asyncio
import pathlib
import re

import cent
import pytest
from harness import api, cluster, eventually
from harness.advice import FEW_CLIENTS, ends_healthy, setting
from harness.cluster import Cluster
from harness.node import Node
from harness.pooler import pooled
from harness.postgres import Postgres, postgres

MANUAL = pathlib.Path(__file__).parents[2].joinpath("docs/recipes/outbox.md").read_text()
CHANNELS = [f"long:{name}" for name in "abc"]


def make_table(database: Postgres) -> str:
    """Creates the table with the manual's SQL, and returns that SQL."""
    blocks = re.findall(r"```sql\n(.*?)```", MANUAL, re.DOTALL)
    sql = next(block for block in blocks if "CREATE TABLE" in block)
    database.sql(sql)
    return sql


def with_table(database: Postgres, url: str | None = None) -> tuple[str, ...]:
    """Creates the table. Returns the settings for the nodes, which may connect through another URL."""
    make_table(database)
    return ("--set", f"outbox.database={url or database.url}")


def write(database: Postgres, numbers: range) -> None:
    """Inserts a message for each channel and number, in one transaction."""
    rows = ", ".join(f"""('{{"channel": "{name}", "data": {number}}}')""" for number in numbers for name in CHANNELS)
    database.sql(f"INSERT INTO orbweb_outbox (payload) VALUES {rows}")


def send(database: Postgres, numbers: range) -> None:
    """Inserts a message to one user for each number, in one transaction."""
    rows = ", ".join(f"""('send', '{{"users": ["alice"], "data": {number}}}')""" for number in numbers)
    database.sql(f"INSERT INTO orbweb_outbox (method, payload) VALUES {rows}")


async def published(node: Node, channel: str) -> list[object]:
    """Returns the whole history, which it reads page by page."""
    found: list[object] = []
    since: cent.StreamPosition | None = None
    async with api(node) as server:
        while (page := await server.history(cent.HistoryRequest(channel=channel, limit=-1, since=since))).publications:
            found += [publication.data for publication in page.publications]
            since = cent.StreamPosition(offset=page.publications[-1].offset, epoch=page.epoch)
    return found


async def reader(c: Cluster) -> Node:
    return c.named(await c.running[0].owner("outbox orbweb_outbox"))


async def empty(database: Postgres) -> None:
    count = "SELECT count(*) FROM orbweb_outbox"
    await eventually(lambda: database.sql(count) == "0", what="no row is left")


async def test_each_row_is_published_once_even_if_the_reader_dies() -> None:
    async with (
        postgres() as database,
        pooled(database, "transaction") as url,
        cluster(3, args=[*with_table(database, url), *setting(FEW_CLIENTS)]) as c,
    ):
        write(database, range(100))
        send(database, range(50))
        await eventually(lambda: published(c[0], "#alice"), what="the first row is published")
        victim = await reader(c)
        victim.kill()
        send(database, range(50, 100))
        write(database, range(100, 200))
        await empty(database)
        assert await published(c.running[0], "#alice") == list(range(100))
        for channel in CHANNELS:
            assert await published(c.running[0], channel) == list(range(200))

        c.seed_with_all_peers()
        await ends_healthy(await victim.start())


async def test_a_pooler_that_keeps_the_connection_of_a_paused_reader_blocks_nothing() -> None:
    async with (
        postgres() as database,
        pooled(database, "session") as url,
        cluster(3, args=with_table(database, url)) as c,
    ):
        write(database, range(500))
        await eventually(lambda: published(c[0], CHANNELS[0]), what="the first row is published")
        # Pause the reader while it publishes.
        (silent := await reader(c)).pause()
        write(database, range(500, 510))
        await empty(database)
        silent.resume()
        other = next(node for node in c if node is not silent)
        for channel in CHANNELS:
            assert await published(other, channel) == list(range(510))


async def test_a_database_restart_and_an_invalid_row_do_not_block_other_rows() -> None:
    async with postgres() as database, cluster(1, args=with_table(database)) as c:
        database.sql("""INSERT INTO orbweb_outbox (payload) VALUES ('{"channel": "nowhere:x", "data": 1}')""")
        database.sql("""INSERT INTO orbweb_outbox (method, payload) VALUES ('send', '{"users": [""], "data": 1}')""")
        write(database, range(1))
        await eventually(lambda: published(c[0], CHANNELS[0]), what="the right row is published")
        refused = "SELECT error FROM orbweb_outbox WHERE error IS NOT NULL"
        both = eventually(
            lambda: "\n" in (reported := database.sql(refused)) and reported, what="the wrong rows have reasons"
        )
        assert sorted((await both).splitlines()) == [
            "bad request: `user` must be 1 to 254 bytes",
            "unknown channel: the namespace of `nowhere:x` is not configured",
        ]
        database.stop()
        await eventually(lambda: "outbox.waits" in c[0].log, what="the log says that the database is away")
        await database.start()
        database.sql("DELETE FROM orbweb_outbox")
        write(database, range(1, 2))
        await empty(database)
        assert await asyncio.gather(*(published(c[0], name) for name in CHANNELS)) == [[0, 1]] * 3


async def test_a_row_that_the_database_cannot_encode_does_not_block_other_rows() -> None:
    async with postgres() as database:
        database.sql("CREATE DATABASE mixed ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0", "postgres")
        database.sql(make_table(database).replace("jsonb", "text"), "mixed")
        insert = "INSERT INTO orbweb_outbox (payload)"
        database.sql(rf"{insert} VALUES (convert_from('\xff', 'SQL_ASCII'))", "mixed")
        payload = """'{"channel": "long:a", "data": ' || n || '}'"""
        database.sql(f"{insert} SELECT {payload} FROM generate_series(0, 149) n", "mixed")
        url = f"postgres://orbweb@127.0.0.1:{database.port}/mixed"
        async with cluster(1, args=("--set", f"outbox.database={url}")) as c:
            left = "SELECT id, error FROM orbweb_outbox"
            unsent = "1|the database can't convert the text of this row to UTF-8"
            await eventually(lambda: database.sql(left, "mixed") == unsent, what="all but one are published")
            assert await published(c[0], "long:a") == list(range(150))


async def test_an_orm_style_table_works_in_a_latin1_database_over_tls() -> None:
    """ORMs quote names and use `serial` ids. Test suites truncate tables and restart their sequences."""
    async with postgres() as database:
        ca_file = database.create_certificate()
        database.stop()
        await database.start()
        database.sql("CREATE DATABASE old ENCODING 'LATIN1' TEMPLATE template0", "postgres")
        sql = make_table(database).replace("bigserial", "serial").replace("jsonb", "json")
        for place in ("CREATE TABLE", "INSERT ON"):
            sql = sql.replace(f"{place} orbweb_outbox", f'{place} "ShopOutbox"')
        database.sql(sql, "old")
        insert = """INSERT INTO "ShopOutbox" (method, payload) VALUES """
        message = """('publish', '{"channel": "long:a", "data": 1}')"""
        invalid_rows = r"""('drain', '{}'), ('publish', '{"channel": "nowhere\u20ac:x", "data": 1}')"""
        url = f"postgres://orbweb@localhost:{database.port}/old?sslmode=verify-full&sslrootcert={ca_file}"
        args = ("--set", f"outbox.database={url}", "--set", "outbox.table=ShopOutbox")
        waiting = """SELECT count(*) FROM "ShopOutbox" WHERE error IS NULL"""
        async with cluster(1, args=args) as c:
            for rows, left in ((f"{invalid_rows}, {message}", 2), (message, 0)):
                database.sql(insert + rows, "old")
                await eventually(lambda: database.sql(waiting, "old") == "0", what="no row waits")
                reasons = database.sql("""SELECT error FROM "ShopOutbox" ORDER BY id""", "old")
                assert len(reasons.splitlines()) == left, reasons
                database.sql("""TRUNCATE "ShopOutbox" RESTART IDENTITY""", "old")
            assert await published(c[0], "long:a") == [1, 1]
            assert c[0].running


async def test_a_prisma_url_selects_the_schema_of_the_table() -> None:
    async with postgres() as database, pooled(database, "transaction") as url:
        database.sql('CREATE SCHEMA "Shop"; SET search_path = "Shop";' + make_table(database))
        for schema in ("public", '"Shop"'):
            payload = f"""jsonb_build_object('channel', 'long:a', 'data', '{schema}')"""
            database.sql(f"INSERT INTO {schema}.orbweb_outbox (payload) VALUES ({payload})")
        prisma = f"outbox.database={url}?schema=Shop&pgbouncer=true&connection_limit=1"
        async with cluster(1, args=("--set", prisma)) as c:
            assert await eventually(lambda: published(c[0], "long:a"), what="the row is published") == ['"Shop"']


async def move_statement(node: Node) -> str:
    """Waits until the node has found that another cluster owns the table. Returns the SQL that its log offers."""
    offered = await eventually(lambda: re.search(r"`(SELECT lo_put\(.*?\);)`", node.log), what="the node stands back")
    return offered[1]


async def write_one_by_one(database: Postgres, numbers: range) -> None:
    """Gives every cluster that reads the table many chances to take a row."""
    for number in numbers:
        write(database, range(number, number + 1))
        await empty(database)


@pytest.mark.parametrize("standalone", [False, True], ids=["cluster", "standalone"])
async def test_a_table_belongs_to_one_cluster_until_an_operator_moves_it(standalone: bool) -> None:
    """The other cluster has the same name and secret. The nodes' user has only the privileges of the manual."""
    async with postgres() as database, cluster(0, start=False) as c:
        make_table(database)
        database.sql("CREATE ROLE reader LOGIN; GRANT SELECT, UPDATE, DELETE ON orbweb_outbox TO reader")
        url = database.url.replace("orbweb@", "reader@")

        def alone(name: str) -> Node:
            args = setting(f"outbox.database={url}", f"data_dir={c.directory}/{name}-data")
            return c.node(name, join=[], args=args, mesh=not standalone)

        production = await alone("production").start()
        await write_one_by_one(database, range(1))
        staging = await alone("staging").start()
        statement = await move_statement(staging)
        await write_one_by_one(database, range(1, 10))
        assert await published(production, CHANNELS[0]) == list(range(10))

        for node in (production, staging):
            node.terminate()
            await node.exit_code()
        write(database, range(10, 11))
        await staging.start()
        assert await move_statement(staging) == statement
        await production.start()
        await empty(database)
        assert await published(production, CHANNELS[0]) == list(range(11))

        database.sql(statement)
        await move_statement(production)
        await write_one_by_one(database, range(11, 15))
        assert await published(staging, CHANNELS[0]) == list(range(11, 15))


async def test_a_node_without_a_disk_gets_its_table_back_after_a_crash() -> None:
    async with postgres() as database, cluster(1, args=(*with_table(database), "--dev")) as c:
        await write_one_by_one(database, range(1))
        c[0].kill()
        write(database, range(1, 2))
        await c[0].start()
        await eventually(lambda: published(c[0], CHANNELS[0]), within=60, what="the ownership has expired")
        assert await published(c[0], CHANNELS[0]) == [1]
