"""Sends 100 messages with headers to a Biplane cluster.

Creates the stream and the topic when they are missing, spreads the messages over the topic's
partitions by key, and prints where the cluster put each batch.
"""

import argparse
import asyncio
import os
import sys

from apache_iggy import (
    AutoLogin,
    IggyClient,
    Partitioning,
    SendMessage,
    TcpConfig,
    TcpReconnectionConfig,
)

STREAM = "biplane-example"
TOPIC = "orders"
PARTITIONS = 3
MESSAGES = 100
BATCH = 10


async def connect(address: str) -> IggyClient:
    """A client that logs in, follows the primary, and logs in again after a failover."""
    if "://" in address:
        client = IggyClient.from_connection_string(address)
        await client.connect()
        return client
    login = AutoLogin.username_password("iggy", "iggy")
    # Without a limit a client waits for a cluster that is down for as long as it takes.
    again = TcpReconnectionConfig(max_retries=10)
    client = IggyClient(
        TcpConfig(server_address=address, auto_login=login, reconnection=again)
    )
    await client.connect()
    return client


async def ensure_topic(client: IggyClient) -> None:
    """Creates what is missing of the stream and the topic."""
    if await client.get_stream(STREAM) is None:
        await client.create_stream(STREAM)
        print(f"created stream {STREAM!r}")
    if await client.get_topic(STREAM, TOPIC) is None:
        await client.create_topic(STREAM, TOPIC, partitions_count=PARTITIONS)
        print(f"created topic {TOPIC!r} with {PARTITIONS} partitions")


def order(number: int) -> SendMessage:
    """One message; header values keep their type."""
    headers = {"number": number, "source": "produce.py", "express": number % 7 == 0}
    return SendMessage(f"order {number}", user_headers=headers)


async def main(address: str) -> None:
    # A connection string has its password before the @.
    print(f"connecting to {address.rpartition('@')[2]}")
    client = await connect(address)
    await ensure_topic(client)
    for first in range(1, MESSAGES + 1, BATCH):
        batch = [order(number) for number in range(first, first + BATCH)]
        key = Partitioning.messages_key(f"customer-{first}")
        response = await client.send_messages(STREAM, TOPIC, key, batch)
        for confirmation in response.confirmations:
            print(
                f"orders {first} to {first + BATCH - 1}: partition {confirmation.partition_id}, "
                f"from offset {confirmation.base_offset}"
            )
    print(f"sent {MESSAGES} messages")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "address",
        nargs="?",
        default="127.0.0.1:8090",
        help="any node of `biplane dev`, or a connection string: iggy://USER:PASSWORD@HOST:PORT",
    )
    asyncio.run(main(parser.parse_args().address))
    # Client 0.9.0 can abort the process during the shutdown of Python, which this skips.
    sys.stdout.flush()
    os._exit(0)
