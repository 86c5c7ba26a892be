<?php
// An application process that uses Channel and GlobalData. It runs each input line, which is PHP code encoded as JSON;
// `$g` is its GlobalData client. Its output lines begin with "@": results, and the values passed to `emit`.
//
// SHARED has the addresses. With `is_script`, it runs outside Workerman, as under cron or PHP-FPM.
// With WORKERMAN_ORIGINALS, it uses Workerman and its clients from that directory's `vendor`.

use Channel\Client;

$wanted = json_decode(getenv('SHARED'));
$originals = getenv('WORKERMAN_ORIGINALS');

function writeLine(string $kind, mixed $value): void
{
    fwrite(STDOUT, "\n@" . json_encode([$kind, $value]) . "\n");
}

function emit(mixed $value): void
{
    writeLine('emitted', $value);
}

function runInput(GlobalData\Client $g): void
{
    $line = fgets(STDIN);
    if ($line === false) {
        exit;
    }
    try {
        writeLine('result', eval('use Channel\Client; ' . json_decode($line)));
    } catch (Exception $error) {
        writeLine('thrown', $error->getMessage());
    }
}

if ($originals && !$wanted->is_script) {
    require "$originals/vendor/autoload.php";
    Workerman\Worker::$pidFile = "$wanted->directory/" . getmypid() . '.pid';
    Workerman\Worker::$logFile = "$wanted->directory/workerman.txt";
    $worker = new Workerman\Worker();
    $worker->onWorkerStart = function () use ($wanted) {
        $g = new GlobalData\Client($wanted->global_data);
        Client::$onConnect = fn () => writeLine('result', 'connected');
        Client::connect($wanted->host, $wanted->port);
        $loop = Workerman\Worker::getEventLoop();
        $runInput = fn () => runInput($g);
        method_exists($loop, 'onReadable') ? $loop->onReadable(STDIN, $runInput) : $loop->add(STDIN, $loop::EV_READ, $runInput);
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
writeLine('result', 'connected');
while (true) {
    [$readable, $none] = [$wanted->is_script ? [STDIN] : array_filter([STDIN, Client::$socket]), null];
    stream_select($readable, $none, $none, null);
    foreach ($readable as $stream) {
        $stream === STDIN ? runInput($g) : Client::receive();
    }
}
