<?php
// Runs the Register and Gateway processes of an installed GatewayWorker, for benchmarks: `php original.php start`.
// The environment variable ORIGINAL has the configuration as JSON: the Composer directory `installed`, the log
// directory `files`, the ports `register`, `clients` and `workers` (the last two per gateway), and `secret`.
declare(strict_types=1);

use GatewayWorker\Gateway;
use GatewayWorker\Register;
use Workerman\Worker;

$wanted = json_decode(getenv('ORIGINAL'), true, flags: JSON_THROW_ON_ERROR);
require "{$wanted['installed']}/vendor/autoload.php";

Worker::$pidFile = "{$wanted['files']}/pid";
Worker::$statusFile = "{$wanted['files']}/status";
Worker::$logFile = "{$wanted['files']}/log";

$address = "127.0.0.1:{$wanted['register']}";
$register = new Register("text://$address");
$register->secretKey = $wanted['secret'];
foreach ($wanted['clients'] as $number => $port) {
    $gateway = new Gateway("websocket://127.0.0.1:$port");
    $gateway->name = "Gateway$number";
    $gateway->lanIp = '127.0.0.1';
    $gateway->startPort = $wanted['workers'][$number];
    $gateway->registerAddress = $address;
    $gateway->secretKey = $wanted['secret'];
}
Worker::runAll();
