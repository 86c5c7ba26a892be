<?php
// An application process that uses Channel and GlobalData. It runs each input line, which is PHP code encoded as JSON;
// `$g` is its GlobalData client. Its output lines begin with "@": results, and the values passed to `tell`.
//
// SHARED has the addresses. With `is_script`, it runs outside Workerman, as under cron or PHP-FPM.
// With WORKERMAN_ORIGINALS, it uses Workerman and its clients from that directory's `vendor`.

use Channel\Client;

$wanted = json_decode(getenv('SHARED'));
$originals = getenv('WORKERMAN_ORIGINALS');

function say(string $kind, mixed $value): void
{
    fwrite(STDOUT, "\n@" . json_encode([$kind, $value]) . "\n");
}

function tell(mixed $value): void
{
    say('told', $value);
}

function obey(GlobalData\Client $g): void
{
    $line = fgets(STDIN);
    if ($line === false) {
        exit;
    }
    try {
        say('result', eval('use Channel\Client; ' . json_decode($line)));
    } catch (Exception $error) {
        say('thrown', $error->getMessage());
    }
}

if ($originals && !$wanted->is_script) {
    require "$originals/vendor/autoload.php";
    Workerman\Worker::$pidFile = "$wanted->folder/" . getmypid() . '.pid';
    Workerman\Worker::$logFile = "$wanted->folder/workerman.txt";
    $worker = new Workerman\Worker();
    $worker->onWorkerStart = function () use ($wanted) {
        $g = new GlobalData\Client($wanted->global_data);
        Client::$onConnect = fn () => say('result', 'connected');
        Client::connect($wanted->host, $wanted->port);
        $loop = Workerman\Worker::getEventLoop();
        $obey = fn () => obey($g);
        method_exists($loop, 'onReadable') ? $loop->onReadable(STDIN, $obey) : $loop->add(STDIN, $loop::EV_READ, $obey);
    };
    Workerman\Worker::runAll();
}

if ($originals) {
    require "$originals/vendor/workerman/channel/src/Client.php";
    require "$originals/vendor/workerman/globaldata/src/Client.php";
} else {
    require __DIR__ . '/shared_clients.php';
}
$g = new GlobalData\Client($wanted->global_data);
Client::connect($wanted->host, $wanted->port);
say('result', 'connected');
while (true) {
    [$readable, $none] = [$wanted->is_script ? [STDIN] : array_filter([STDIN, Client::$socket]), null];
    stream_select($readable, $none, $none, null);
    foreach ($readable as $stream) {
        $stream === STDIN ? obey($g) : Client::receive();
    }
}
