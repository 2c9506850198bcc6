<?php

// week_symfony.php send|work: Symfony Messenger, with the middleware and listeners that the framework sets up.
// It delays with a DelayStamp, and retries with the default strategy. app_test.go describes its input and output.

declare(strict_types=1);

use Symfony\Component\DependencyInjection\ServiceLocator;
use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\Messenger\Bridge\Amqp\Transport\{AmqpTransport, Connection};
use Symfony\Component\Messenger\Event\WorkerMessageFailedEvent;
use Symfony\Component\Messenger\EventListener;
use Symfony\Component\Messenger\Exception\{RejectRedeliveredMessageException, TransportException};
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\{Envelope, MessageBus, Middleware, Worker};
use Symfony\Component\Messenger\Retry\MultiplierRetryStrategy;
use Symfony\Component\Messenger\Stamp\DelayStamp;

require 'Symfony/Component/DependencyInjection/autoload.php';
require 'Symfony/Component/EventDispatcher/autoload.php';
require 'Symfony/Component/Messenger/autoload.php';
require_once 'Symfony/Component/Messenger/Bridge/Amqp/autoload.php';

$connect = fn (): AmqpTransport => new AmqpTransport(
    Connection::fromDsn(getenv('BROKER') . '/%2f/' . getenv('QUEUE'), ['confirm_timeout' => 15])
);

if ($argv[1] === 'send') {
    while ([$job, $seconds] = fscanf(STDIN, '%s %d')) {
        try {
            // Each web request of PHP has a connection of its own.
            $connect()->send(new Envelope((object) ['job' => $job], $seconds ? [new DelayStamp($seconds * 1000)] : []));
            echo "confirmed $job\n";
        } catch (TransportException $error) {
            echo "{$error->getMessage()}\nunconfirmed $job\n";
        }
    }
    exit;
}

$perform = function (stdClass $message): void {
    usleep(200_000);
    if (str_starts_with($message->job, 'failing') && @mkdir(getenv('FAILED') . "/$message->job")) {
        throw new RuntimeException('the first attempt fails');
    }
    echo "done $message->job\n";
};
$bus = new MessageBus([
    new Middleware\RejectRedeliveredMessageMiddleware(),
    new Middleware\HandleMessageMiddleware(new HandlersLocator([stdClass::class => [$perform]])),
]);
$transport = $connect();
$events = new EventDispatcher();
$events->addSubscriber(new EventListener\DispatchPcntlSignalListener());
$events->addSubscriber(new EventListener\StopWorkerOnSignalsListener());
$events->addSubscriber(new EventListener\SendFailedMessageForRetryListener(
    new ServiceLocator(['async' => fn (): AmqpTransport => $transport]),
    new ServiceLocator(['async' => fn (): MultiplierRetryStrategy => new MultiplierRetryStrategy(multiplier: 2)]),
));
$events->addListener(WorkerMessageFailedEvent::class, function (WorkerMessageFailedEvent $event): void {
    // Symfony acks the other jobs that it retries.
    if ($event->willRetry() && $event->getThrowable() instanceof RejectRedeliveredMessageException) {
        echo "copied {$event->getEnvelope()->getMessage()->job}\n";
    }
});
(new Worker(['async' => $transport], $bus, $events))->run();
echo "stopped\n";
