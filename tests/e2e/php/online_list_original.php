<?php
// Runs one part of the application `online_list.php` with an installed GatewayWorker: `php FILE start`.
// The environment variable PART has the configuration as JSON: the Composer directory `installed`, the prefix `files`
// of its files, `kind` (register, gateway or worker), the machine's `address`, the `registers`, and `secret`.
declare(strict_types=1);

use GatewayWorker\BusinessWorker;
use GatewayWorker\Gateway;
use GatewayWorker\Register;
use Workerman\Worker;

$part = json_decode(getenv('PART'), true, flags: JSON_THROW_ON_ERROR);
require "{$part['installed']}/vendor/autoload.php";
require __DIR__ . '/online_list.php';

Worker::$pidFile = "{$part['files']}.pid";
Worker::$logFile = "{$part['files']}.out";

if ($part['kind'] === 'register') {
    $process = new Register("text://{$part['registers'][0]}");
} elseif ($part['kind'] === 'gateway') {
    $process = new Gateway("websocket://{$part['address']}:8282");
    $process->lanIp = $part['address'];
    $process->startPort = 2900;
    $process->registerAddress = $part['registers'];
} else {
    $process = new BusinessWorker();
    $process->registerAddress = $part['registers'];
}
$process->secretKey = $part['secret'];
Worker::runAll();
