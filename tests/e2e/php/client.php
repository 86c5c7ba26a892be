<?php
// A GatewayClient: `php client.php REGISTER SECRET`. Each input line is a call, `["METHOD", ARGUMENT, …]`, and each
// output line is the result, or `{"error": REASON}`. It queries the Register and reconnects for each call.
declare(strict_types=1);

require __DIR__ . '/gateway.php';

class GatewayClient extends Gateway
{
    protected function addresses(): array
    {
        $socket = connect($this->register);
        fwrite($socket, json_encode(['event' => 'worker_connect', 'secret_key' => $this->secret]) . "\n");
        $line = fgets($socket);
        if ($line === false) {
            throw new RuntimeException('the Register ended the connection');
        }
        return json_decode($line, true)['addresses'];
    }

    protected function write(string $address, string $frame): void
    {
        // It closes the connection without waiting for anything.
        fwrite(connect($address), $this->hello() . $frame);
    }

    protected function querySocket(string $address)
    {
        $socket = connect($address);
        fwrite($socket, $this->hello());
        return $socket;
    }
}

$gateway = new GatewayClient($argv[1], $argv[2]);
while (($line = fgets(STDIN)) !== false) {
    $arguments = json_decode($line, true);
    $method = array_shift($arguments);
    try {
        echo json_encode($gateway->$method(...$arguments)), "\n";
    } catch (RuntimeException $error) {
        echo json_encode(['error' => $error->getMessage()]), "\n";
    }
}
