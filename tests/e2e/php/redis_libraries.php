<?php
// Scenarios that use Redis from PHP, with the extension `redis`. Started as `redis_libraries.php USE PORT PORT PORT`;
// each port belongs to a different node. A scenario throws if it fails.

use Illuminate\Broadcasting\Broadcasters\RedisBroadcaster;
use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

function connect(int $port): Redis
{
    $redis = new Redis();
    $redis->connect('127.0.0.1', $port, 10, null, 0, 20);
    return $redis;
}

function same(mixed $got, mixed $wanted): void
{
    if ($got !== $wanted) {
        throw new Exception('got ' . var_export($got, true) . ', not ' . var_export($wanted, true));
    }
}

/** Asks the test to kill a node, and waits until it has. */
function wait_for_kill(): void
{
    echo "ready\n";
    fgets(STDIN);
}

/** The calls of webman's session store `redis_cluster`, in a long-lived process. The test kills the master. */
function cluster_sessions(int ...$ports): void
{
    $redis = new RedisCluster(null, array_map(fn (int $port) => "127.0.0.1:$port", $ports), 10, 20);
    $redis->setOption(Redis::OPT_PREFIX, 'redis_session_' . implode('_', $ports));
    foreach (range(1, 50) as $id) {
        same($redis->setex("s$id", 600, "cart $id"), true);
    }
    wait_for_kill();
    foreach (range(1, 50) as $id) {
        same($redis->get("s$id"), "cart $id");
        same([$redis->setex("s$id", 600, 'paid'), $redis->expire("s$id", 900), $redis->del("s$id")], [true, true, 1]);
    }
}

/** Counts visits in one session, under the lock of the extension, and prints the last count. */
function sessions(int $port): void
{
    ini_set('session.save_handler', 'redis');
    ini_set('session.save_path', "tcp://127.0.0.1:$port");
    ini_set('session.use_cookies', '0');
    ini_set('session.cache_limiter', '');
    ini_set('redis.session.locking_enabled', '1');
    ini_set('redis.session.lock_expire', '60');
    ini_set('redis.session.lock_retries', '-1');
    ini_set('redis.session.lock_wait_time', '2000');
    for ($visit = 0; $visit < 20; $visit++) {
        session_id('alice');
        session_start();
        $count = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
        session_write_close();
    }
    echo $count;
}

/** Laravel's cache, locks and broadcaster, from Debian's packages. */
function laravel(int ...$ports): void
{
    foreach (['Redis', 'Cache', 'Broadcasting'] as $part) {
        require_once "Illuminate/$part/autoload.php";
    }
    $manager = fn (int $port) => new RedisManager(null, 'phpredis', [
        'options' => ['prefix' => 'laravel:'],
        'default' => ['host' => '127.0.0.1', 'port' => $port, 'database' => 1, 'read_timeout' => 60],
    ]);
    $managers = array_map($manager, $ports);
    [$a, $b, $c] = array_map(fn (RedisManager $redis) => new Repository(new RedisStore($redis, 'cache')), $managers);
    connect($ports[0])->set('laravel:other', 'stays');

    same($a->putMany(['x' => [1], 'n' => 1], 60), true);
    same($b->many(['x', 'none']), ['x' => [1], 'none' => null]);
    same($c->increment('n', 4), 5);
    same([$a->add('added', 'first', 60), $b->add('added', 'second', 60)], [true, false]);
    same($c->get('added'), 'first');

    [$lock, $other] = [$a->lock('lock', 60), $b->lock('lock', 60)];
    same([$lock->get(), $other->get()], [true, false]);
    same([$other->release(), $c->restoreLock('lock', $lock->owner())->release(), $other->get()], [false, true, true]);

    $listener = stream_socket_client("tcp://127.0.0.1:$ports[2]");
    fwrite($listener, "SUBSCRIBE orders news\r\n");
    $read = fn (int $lines) => array_map(fn () => rtrim(fgets($listener)), range(1, $lines));
    $read(12);
    (new RedisBroadcaster($managers[0]))->broadcast(['orders', 'news'], 'Made');
    foreach (['orders', 'news'] as $channel) {
        [, , $kind, , $name, , $data] = $read(7);
        same([$kind, $name, json_decode($data)->event], ['message', $channel, 'Made']);
    }

    same($b->clear(), true);
    same($c->many(['x', 'n']), ['x' => null, 'n' => null]);
    same(connect($ports[2])->get('laravel:other'), 'stays');
}

/** Symfony's tag cache, from Debian's package. It invalidates one tag before a kill, and one right after it. */
function symfony_tags(int ...$ports): void
{
    require_once 'Symfony/Component/Cache/autoload.php';
    [$writer, $reader] = array_map(fn (int $port) => new RedisTagAwareAdapter(connect($port), 'shop'), $ports);
    $pages = array_map(fn (int $number) => "page$number", range(0, 299));
    foreach ($writer->getItems($pages) as $name => $item) {
        $writer->saveDeferred($item->set($name)->tag('tag' . intdiv((int) substr($name, 4), 100)));
    }
    same($writer->commit(), true);
    $cached = fn () => array_values(array_filter($pages, $reader->hasItem(...)));
    same([$writer->invalidateTags(['tag0']), $cached()], [true, array_slice($pages, 100)]);
    wait_for_kill();
    same([$writer->invalidateTags(['tag1']), $cached()], [true, array_slice($pages, 200)]);
}

/** 10,000 delayed jobs of Laravel's queue, 15 MB in all, fall due. A worker finds them right after a kill. */
function laravel_newsletter(int ...$ports): void
{
    foreach (['Container', 'Redis', 'Queue'] as $part) {
        require_once "Illuminate/$part/autoload.php";
    }
    [$producer, $worker] = array_map(function (int $port): RedisQueue {
        $server = ['host' => '127.0.0.1', 'port' => $port, 'read_timeout' => 60];
        $queue = new RedisQueue(new RedisManager(null, 'phpredis', ['default' => $server]), 'mail');
        $queue->setContainer(new Container());
        return $queue;
    }, $ports);
    $redis = $producer->getConnection()->client();
    foreach (array_chunk(range(1, 10_000), 250) as $numbers) {
        $redis->pipeline();
        foreach ($numbers as $number) {
            $producer->later(new DateTime("@$number"), 'SendMail', [$number, str_repeat('x', 1400)]);
        }
        same($redis->exec(), array_fill(0, count($numbers), 1));
    }
    wait_for_kill();
    // A worker polls. An unoptimised node needs longer for the script than a request may wait.
    for ($polls = 0; !$worker->pop(); $polls++) {
        same($polls < 10 ?: $worker->getConnection()->client()->getLastError(), true);
    }
    same($redis->zCard('queues:mail:delayed'), 0);
    same($redis->lLen('queues:mail') + $redis->zCard('queues:mail:reserved'), 10_000);
    $jobs = $redis->zRange('queues:mail:reserved', 0, -1);
    foreach (range(0, 9_000, 1_000) as $first) {
        array_push($jobs, ...$redis->lRange('queues:mail', $first, $first + 999));
    }
    $numbers = array_map(fn (string $job) => json_decode($job)->data[0], $jobs);
    same(end($numbers), 10_000);
    same(array_diff(range(1, 10_000), $numbers), []);
}

set_error_handler(fn (int $level, string $text) => throw new ErrorException($text), E_ALL & ~E_DEPRECATED);
$argv[1](...array_map('intval', array_slice($argv, 2)));
