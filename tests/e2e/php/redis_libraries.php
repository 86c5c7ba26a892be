<?php
// Uses of Redis from PHP, with the extension `redis`. Started as `redis_libraries.php USE PORT PORT PORT`; each port is
// that of another node. A use that goes wrong throws.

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

/** The commands of Laravel's cache, locks and broadcaster, with scripts that do what its scripts do. */
function laravel(int ...$ports): void
{
    [$a, $b, $c] = $all = array_map('connect', $ports);
    $a->set('laravel:other', 'stays');
    foreach ($all as $redis) {
        $redis->select(1);
        $redis->setOption(Redis::OPT_PREFIX, 'laravel:');
    }
    same($a->multi()->setex('x', 60, serialize([1]))->setex('n', 60, 1)->exec(), [true, true]);
    same($b->mget(['x', 'none']), [serialize([1]), false]);
    same($c->incrBy('n', 4), 5);

    $add = "local free = redis.call('exists', KEYS[1]) < 1 return free and redis.call('setex', KEYS[1], ARGV[2], ARGV[1])";
    same([$a->eval($add, ['added', 'first', 60], 1), $b->eval($add, ['added', 'second', 60], 1)], [true, false]);
    same($c->get('added'), 'first');

    $release = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('del', KEYS[1])";
    same([$a->set('lock', 'a', ['nx', 'ex' => 60]), $b->set('lock', 'b', ['nx', 'ex' => 60])], [true, false]);
    same([$b->eval($release, ['lock', 'b'], 1), $c->eval($release, ['lock', 'a'], 1)], [0, 1]);

    $listener = stream_socket_client("tcp://127.0.0.1:$ports[2]");
    fwrite($listener, "SUBSCRIBE orders news\r\n");
    $read = fn (int $lines) => array_map(fn () => rtrim(fgets($listener)), range(1, $lines));
    $read(12);
    $broadcast = "for at = 2, #ARGV do redis.call('publish', ARGV[at], ARGV[1]) end";
    $a->eval($broadcast, ['{"event":"Made"}', 'orders', 'news']);
    same($a->getLastError(), null);
    foreach (['orders', 'news'] as $channel) {
        [, , $kind, , $name, , $data] = $read(7);
        same([$kind, $name, $data], ['message', $channel, '{"event":"Made"}']);
    }

    same($b->flushDB(), true);
    same($c->exists('x', 'n', 'added'), 0);
    $c->select(0);
    same($c->get('other'), 'stays');
}

set_error_handler(fn (int $level, string $text) => throw new ErrorException($text));
$argv[1](...array_map('intval', array_slice($argv, 2)));
