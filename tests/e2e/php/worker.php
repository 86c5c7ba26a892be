<?php
// A BusinessWorker: `php worker.php NAME REGISTER SECRET`.
// It writes each event as a line: `[NAME, CLIENT_ID, DATA, SESSION]`.
// If a message is a list of calls, `[["METHOD", ARGUMENT, …], …]`, the callback executes them; $me stands for the
// client's own id there. The client receives `{"results": […]}`. The call `id` returns the client's id, and `session`
// sets its `$_SESSION`.
declare(strict_types=1);

require __DIR__ . '/gateway.php';

class BusinessWorker extends Gateway
{
    private const EVENTS = [1 => 'onConnect', 205 => 'onWebSocketConnect', 3 => 'onMessage', 4 => 'onClose'];

    /** @var list<string> */
    private array $known = [];
    /** @var array<string, resource> the persistent connections */
    private array $links = [];
    /** @var array<string, resource> connections for queries */
    private array $querySockets = [];
    private array $session = [];
    /** @var array<string, string> the sessions that this worker has last seen or written, by client_id */
    private array $seen = [];

    public function __construct(private string $name, string $register, string $secret)
    {
        parent::__construct($register, $secret);
    }

    protected function addresses(): array
    {
        return $this->known;
    }

    protected function write(string $address, string $frame): void
    {
        if (isset($this->links[$address])) {
            fwrite($this->links[$address], $frame);
        }
    }

    protected function querySocket(string $address)
    {
        if (!isset($this->querySockets[$address]) || feof($this->querySockets[$address])) {
            $this->querySockets[$address] = connect($address);
            fwrite($this->querySockets[$address], $this->hello());
        }
        return $this->querySockets[$address];
    }

    public function run(): void
    {
        $register = connect($this->register);
        fwrite($register, json_encode(['event' => 'worker_connect', 'secret_key' => $this->secret]) . "\n");
        while (true) {
            $ready = [...array_values($this->links), $register];
            $none = null;
            stream_select($ready, $none, $none, null);
            foreach ($ready as $socket) {
                $socket === $register ? $this->readAddresses($register) : $this->readEvent($socket);
            }
            // `stream_select` doesn't report a line that PHP has already buffered with the previous one.
            while (stream_get_meta_data($register)['unread_bytes'] > 0) {
                $this->readAddresses($register);
            }
        }
    }

    /** @param resource $register */
    private function readAddresses($register): void
    {
        $line = fgets($register);
        if ($line === false) {
            self::emit('refused');
            exit(1);
        }
        $this->known = json_decode($line, true)['addresses'];
        foreach (array_diff($this->known, array_keys($this->links)) as $address) {
            $this->links[$address] = connect($address);
            // Nothing may stay in PHP's buffer: `stream_select` wouldn't report it.
            stream_set_read_buffer($this->links[$address], 0);
            $hello = ['worker_key' => $this->name, 'secret_key' => $this->secret];
            fwrite($this->links[$address], frame(200, body: json_encode($hello)));
        }
        // A gateway that responds has read the earlier frames, so it knows this worker.
        $this->getAllClientIdCount();
        self::emit('gateways', $this->known);
    }

    /** @param resource $socket */
    private function readEvent($socket): void
    {
        $address = array_search($socket, $this->links, true);
        try {
            ['command' => $command, 'client' => $client, 'ext' => $ext, 'data' => $data] = readEvent($socket);
        } catch (RuntimeException) {
            unset($this->links[$address]);
            self::emit('lost', $address);
            return;
        }
        if ($command === 201) {
            return;
        }
        $this->current = $client;
        $event = self::EVENTS[$command] ?? null;
        $before = $ext === '' ? [] : unserialize($ext);
        if ($event !== 'onClose' && ($this->seen[$client] ?? $ext) !== $ext) {
            // The gateway sent the event before it had read the latest session update.
            $before = $this->getSession($client) ?? [];
        }
        $this->seen[$client] = $ext;
        if ($event === null) {
            return;
        }
        $this->session = $before;
        $calls = $event === 'onMessage' ? json_decode(str_replace('$me', $this->current, $data), true) : null;
        if (is_array($calls)) {
            $me = $this->current;
            $this->sendToClient($me, json_encode(['results' => array_map($this->call(...), $calls)]));
            $this->current = $me;
        } else {
            self::emit($event, $this->current, $data, $this->session);
        }
        if ($this->session !== $before && $event !== 'onClose') {
            $this->seen[$this->current] = serialize($this->session);
            $this->setSession($this->current, $this->session);
        }
    }

    private function call(array $call): mixed
    {
        $method = array_shift($call);
        return match ($method) {
            'id' => $this->current,
            'session' => $this->session = $call[0],
            default => $this->$method(...$call),
        };
    }

    private static function emit(mixed ...$line): void
    {
        echo json_encode($line), "\n";
    }
}

(new BusinessWorker(...array_slice($argv, 1)))->run();
