<?php
// workerman/redis-queue, with the libraries in the `vendor` of WORKERMAN_ORIGINALS. Started as
// `workerman_queue.php start DIR ROLE PORT`. The roles and their output are those of `laravel_queue.php`.

use Workerman\Events\EventInterface;
use Workerman\RedisQueue\Client;
use Workerman\Worker;

require getenv('WORKERMAN_ORIGINALS') . '/vendor/autoload.php';

[, , $directory, $role, $port] = $argv;
Worker::$pidFile = "$directory/$role$port.pid";
Worker::$logFile = "$directory/$role$port.txt";
$worker = new Worker();
$worker->onWorkerStart = function () use ($role, $port) {
    $client = new Client("redis://127.0.0.1:$port");
    if ($role === 'work') {
        return $client->subscribe('numbers', fn ($number) => print("$number\n"));
    }
    Worker::getEventLoop()->add(STDIN, EventInterface::EV_READ, function () use ($client) {
        $number = (int) fgets(STDIN);
        $client->send('numbers', $number, $number % 10 ? 0 : 1, fn ($sent) => print($sent ? "$number\n" : "failed\n"));
    });
};
Worker::runAll();
