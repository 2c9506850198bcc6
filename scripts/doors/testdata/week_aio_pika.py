"""week_aio_pika.py send|work: aio-pika. It delays with messages that expire, and retries with process(requeue=True)."""
import asyncio
import contextlib
import signal
import sys

from aio_pika import DeliveryMode, Message, connect_robust
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage, AbstractQueue
from aio_pika.exceptions import ChannelInvalidStateError

from week import BROKER, QUEUE, JobError, perform, say, send_all


async def publish(channel: AbstractChannel, job: str, seconds: int) -> None:
    key = QUEUE
    if seconds:
        key = f"{QUEUE}_in_{seconds}"
        await channel.declare_queue(key, durable=True,
                                    arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": QUEUE})
    message = Message(job.encode(), delivery_mode=DeliveryMode.PERSISTENT, expiration=seconds or None)
    await channel.default_exchange.publish(message, routing_key=key)  # confirms are the default


async def handle(message: AbstractIncomingMessage) -> None:
    with contextlib.suppress(JobError, ChannelInvalidStateError):  # the job of a lost connection returns
        async with message.process(requeue=True):
            await asyncio.to_thread(perform, message.body.decode())


async def work(queue: AbstractQueue) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with queue.iterator() as messages:  # at its end it cancels the consumer, and nacks the prefetched jobs
        async def handle_all() -> None:
            async for message in messages:
                await handle(message)

        handling = asyncio.create_task(handle_all())
        await asyncio.wait([handling, asyncio.create_task(stop.wait())], return_when=asyncio.FIRST_COMPLETED)
    await handling


async def main() -> None:
    loop = asyncio.get_running_loop()
    async with await connect_robust(BROKER) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=10)
        queue = await channel.declare_queue(QUEUE, durable=True)

        def send(job: str, seconds: int) -> None:
            asyncio.run_coroutine_threadsafe(asyncio.wait_for(publish(channel, job, seconds), 15), loop).result()

        if sys.argv[1] == "send":
            await asyncio.to_thread(send_all, send)
        else:
            await work(queue)
    say("stopped")


asyncio.run(main())
