<?php
// Workerman's own Redis client, connected to three nodes. Started as `workerman_redis.php start DIR PORT PORT PORT`,
// with the libraries in the `vendor` of WORKERMAN_ORIGINALS. It prints what the clients receive, as JSON after "@".

use Workerman\Redis\Client;
use Workerman\Timer;
use Workerman\Worker;

require getenv('WORKERMAN_ORIGINALS') . '/vendor/autoload.php';

Worker::$pidFile = "$argv[2]/workerman.pid";
Worker::$logFile = "$argv[2]/workerman.txt";
$worker = new Worker();
$worker->onWorkerStart = function () use ($argv) {
    [$a, $b, $c] = array_map(fn ($port) => new Client("redis://127.0.0.1:$port"), array_slice($argv, 3));
    $c->subscribe(['workerman:news'], function ($channel, $message) {
        echo "\n@" . json_encode([$channel, $message]) . "\n";
        posix_kill(posix_getppid(), SIGINT);
    });
    // The client doesn't report when it has subscribed, so the message is repeated until it has a receiver.
    $announce = function ($sum) use ($b, &$announce) {
        $b->publish('workerman:news', $sum, fn ($receivers) => $receivers || Timer::add(0.01, $announce, [$sum], false));
    };
    $a->setEx('workerman:n', 60, 40, fn () => $b->incrBy('workerman:n', 2, fn () => $a->get('workerman:n', $announce)));
};
Worker::runAll();
