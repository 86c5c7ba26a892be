<?php
// Laravel's Redis queue and cache tags, from Debian's packages. Started as `laravel_queue.php ROLE PORT`.
//   push  pushes a job for each line of its input, and prints the line if the push was acknowledged
//   work  runs jobs as `queue:work` does, and prints the number of each
//   tags  fills a tagged cache and prints each number, then flushes a tag, and throws if that fails

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

foreach (['Container', 'Redis', 'Cache', 'Queue'] as $part) {
    require_once "Illuminate/$part/autoload.php";
}

class PrintNumber
{
    public function fire($job, $number): void
    {
        echo "$number\n";
        $job->delete();
    }
}

/** The extension doesn't throw for errors that begin with ERR. */
function throw_last_error(RedisManager $redis): void
{
    if ($error = $redis->connection()->client()->getLastError()) {
        throw new Exception($error);
    }
}

$redis = new RedisManager(null, 'phpredis', [
    'options' => ['prefix' => 'shop_database_'],
    'default' => ['host' => '127.0.0.1', 'port' => (int) $argv[2], 'read_timeout' => 60],
]);
// No reservation expires during a test, so a retry can neither hide a lost reply nor repeat a slow job.
$queue = new RedisQueue($redis, 'default', null, retryAfter: 3600, blockFor: 1);
$queue->setContainer(new Container());

if ($argv[1] === 'tags') {
    $cache = new Repository(new RedisStore($redis, 'cache'));
    foreach (range(1, 1200) as $number) {
        $cache->tags(['people', $number % 2 ? 'odd' : 'even'])->put("person:$number", $number, 600);
        echo "$number\n";
    }
    $cache->tags(['odd'])->flush();
    $isCached = fn ($number) => $cache->tags(['people', $number % 2 ? 'odd' : 'even'])->has("person:$number");
    $found = array_values(array_filter(range(1, 1200), $isCached));
    exit($found === range(2, 1200, 2) ? 0 : throw new Exception(json_encode($found)));
}
while ($argv[1] === 'work') {
    $queue->pop()?->fire();
    throw_last_error($redis);
}
while (($line = fgets(STDIN)) !== false) {
    $number = (int) $line;
    $number % 10 ? $queue->push('PrintNumber', $number) : $queue->later(1, 'PrintNumber', $number);
    throw_last_error($redis);
    echo $line;
}
