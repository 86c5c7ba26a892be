<?php
// Runs the application `online_list.php` where GatewayWorker isn't installed, with the configuration that
// `online_list_original.php` describes. Like a BusinessWorker, it reconnects after a second, drops commands for gateways
// that it has no connection to, numbers its timers from 1, and watches the checksums of sessions.
declare(strict_types=1);

namespace Workerman {
    class Timer
    {
        /** @var array<int, array{float, float, callable}> the next time, the interval and the callback */
        private static array $timers = [];
        private static int $lastId = 0;

        public static function add(float $interval, callable $callback): int
        {
            self::$timers[++self::$lastId] = [microtime(true) + $interval, $interval, $callback];
            return self::$lastId;
        }

        public static function del(int $id): void
        {
            unset(self::$timers[$id]);
        }

        public static function runDue(): void
        {
            foreach (self::$timers as $id => [$at, $interval, $callback]) {
                if (microtime(true) >= $at) {
                    self::$timers[$id][0] = microtime(true) + $interval;
                    $callback();
                }
            }
        }
    }
}

namespace GatewayWorker\Lib {
    class Gateway
    {
        public static \Gateway $worker;

        public static function __callStatic(string $method, array $arguments): mixed
        {
            return self::$worker->$method(...$arguments);
        }
    }
}

namespace {
    require __DIR__ . '/gateway.php';
    require __DIR__ . '/online_list.php';

    class ReconnectingWorker extends Gateway
    {
        private const POLL_US = 20_000;

        /** @var list<string> */
        private array $known = [];
        /** @var array<string, resource> the connections to the Register and to the gateways */
        private array $links = [];
        /** @var array<string, float> */
        private array $retryAt = [];
        /** @var array<string, int> by client_id */
        private array $checksums = [];

        public function run(): never
        {
            while (true) {
                $this->link('register', $this->register, json_encode(['event' => 'worker_connect', 'secret_key' => $this->secret]) . "\n");
                foreach ($this->known as $address) {
                    $hello = ['worker_key' => 'App:0', 'secret_key' => $this->secret];
                    $this->link($address, $address, frame(200, body: json_encode($hello)));
                }
                [$ready, $none] = [$this->links, null];
                $ready ? stream_select($ready, $none, $none, 0, self::POLL_US) : usleep(self::POLL_US);
                foreach ($ready as $name => $socket) {
                    try {
                        $name === 'register' ? $this->readAddresses($socket) : $this->readEvent($socket);
                    } catch (RuntimeException) {
                        unset($this->links[$name]);
                        $this->retryAt[$name] = microtime(true) + 1;
                    }
                }
                Workerman\Timer::runDue();
            }
        }

        protected function addresses(): array
        {
            return $this->known;
        }

        protected function write(string $address, string $frame): void
        {
            if (isset($this->links[$address])) {
                @fwrite($this->links[$address], $frame);
            }
        }

        protected function querySocket(string $address)
        {
            $socket = connect($address);
            fwrite($socket, $this->hello());
            return $socket;
        }

        private function link(string $name, string $address, string $hello): void
        {
            if (isset($this->links[$name]) || microtime(true) < ($this->retryAt[$name] ?? 0)) {
                return;
            }
            try {
                $this->links[$name] = @connect($address);
                stream_set_read_buffer($this->links[$name], 0);
                $this->write($name, $hello);
            } catch (RuntimeException) {
                $this->retryAt[$name] = microtime(true) + 1;
            }
        }

        /** @param resource $socket */
        private function readAddresses($socket): void
        {
            for ($line = ''; !str_ends_with($line, "\n"); $line .= readExactly($socket, 1));
            $this->known = json_decode($line, true)['addresses'];
        }

        /** @param resource $socket */
        private function readEvent($socket): void
        {
            ['command' => $command, 'client' => $client, 'ext' => $ext, 'data' => $data] = readEvent($socket);
            if ($command === 201) {
                return;
            }
            $isStale = $command !== 4 && ($this->checksums[$client] ?? crc32($ext)) !== crc32($ext);
            $this->checksums[$client] = crc32($ext);
            $_SESSION = $before = $isStale ? $this->getSession($client) : ($ext === '' ? null : unserialize($ext));
            if ($command === 3) {
                Events::onMessage($client, $data);
            } elseif ($command === 4) {
                unset($this->checksums[$client]);
                Events::onClose($client);
            }
            if ($_SESSION !== $before) {
                $this->setSession($client, $_SESSION);
                $this->checksums[$client] = crc32(serialize($_SESSION));
            }
        }
    }

    $part = json_decode(getenv('PART'), true, flags: JSON_THROW_ON_ERROR);
    GatewayWorker\Lib\Gateway::$worker = new ReconnectingWorker($part['registers'][0], $part['secret']);
    GatewayWorker\Lib\Gateway::$worker->run();
}
