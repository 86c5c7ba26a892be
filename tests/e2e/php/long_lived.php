<?php
// Keeps one connection of phpredis, as a worker of webman does, and counts through it until its input closes. Started
// as `long_lived.php HOST PORT KEY`. It prints a line when it has begun, and its results as JSON at the end.

[, $host, $port, $key] = $argv;
$redis = new Redis();
$redis->connect($host, (int) $port, 2);
$redis->select(3);
stream_set_blocking(STDIN, false);
[$count, $errors, $longest] = [0, [], 0];
while (fgets(STDIN) !== false || !feof(STDIN)) {
    $started = hrtime(true);
    try {
        // Each command of the transaction is a round trip of its own.
        $reply = $count % 2 ? $redis->incr($key) : $redis->multi()->incr($key)->get($key)->exec()[0];
        $reply === ++$count || throw new RedisException('the counter is ' . var_export($reply, true) . ", not $count");
    } catch (RedisException $error) {
        $errors[$error->getMessage()] = true;
    }
    $longest = max($longest, hrtime(true) - $started);
    if ($count === 1 && !$errors) {
        echo "begun\n";
    }
    usleep(1000);
}
echo json_encode(['requests' => $count, 'errors' => array_slice(array_keys($errors), 0, 5), 'longest_ms' => $longest / 1e6]);
