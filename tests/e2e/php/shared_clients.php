<?php
// Small clients for Channel and GlobalData. They send the same bytes as Workerman's, under the same names.

namespace Shared {
    function frame(array $body): string
    {
        $text = serialize($body);
        return pack('N', strlen($text) + 4) . $text;
    }

    /** The value in the next frame. Throws if the connection is closed. */
    function next_value($socket): mixed
    {
        $head = (string) stream_get_contents($socket, 4);
        if (strlen($head) < 4) {
            throw new \Exception('readFromRemote fail');
        }
        return unserialize(stream_get_contents($socket, unpack('N', $head)[1] - 4));
    }
}

namespace Channel {
    class Client
    {
        public static $onConnect;
        public static $socket;
        private static array $callbacks = [];

        public static function connect(string $host, int $port): void
        {
            self::$socket = stream_socket_client($port ? "tcp://$host:$port" : $host);
            self::$onConnect && (self::$onConnect)();
        }

        public static function on($channel, callable $callback): void
        {
            self::$callbacks['event'][$channel] = $callback;
            self::send('subscribe', $channel);
        }

        public static function unsubscribe($channel): void
        {
            unset(self::$callbacks['event'][$channel]);
            self::send('unsubscribe', $channel);
        }

        public static function publish($channels, $data, bool $toOne = false): void
        {
            self::send($toOne ? 'publishLoop' : 'publish', $channels, ['data' => $data]);
        }

        public static function watch($queue, callable $callback, bool $reserves = true): void
        {
            self::$callbacks['queue'][$queue] = function ($job) use ($callback, $reserves) {
                $callback($job);
                $reserves && self::reserve();
            };
            self::send('watch', $queue);
            $reserves && self::reserve();
        }

        public static function unwatch($queue): void
        {
            unset(self::$callbacks['queue'][$queue]);
            self::send('unwatch', $queue);
        }

        public static function enqueue($queues, $data): void
        {
            self::send('enqueue', $queues, ['data' => $data]);
        }

        public static function reserve(): void
        {
            fwrite(self::$socket, \Shared\frame(['type' => 'reserve']));
        }

        /** Handles one frame. As in Workerman, a frame without a callback terminates the process. */
        public static function receive(): void
        {
            try {
                $frame = \Shared\next_value(self::$socket);
            } catch (\Exception) {
                self::$socket = null;
                return;
            }
            self::$callbacks[$frame['type']][$frame['channel']]($frame['data']);
        }

        private static function send(string $type, $channels, array $more = []): void
        {
            fwrite(self::$socket, \Shared\frame(['type' => $type, 'channels' => (array) $channels] + $more));
        }
    }
}

namespace GlobalData {
    class Client
    {
        private $socket;

        public function __construct(private string $address)
        {
        }

        public function __get($key)
        {
            return $this->request(['cmd' => 'get', 'key' => $key]);
        }

        public function __isset($key)
        {
            return $this->__get($key) !== null;
        }

        public function __set($key, $value)
        {
            $this->request(['cmd' => 'set', 'key' => $key, 'value' => $value]);
        }

        public function __unset($key)
        {
            $this->request(['cmd' => 'delete', 'key' => $key]);
        }

        public function add($key, $value)
        {
            return $this->request(['cmd' => 'add', 'key' => $key, 'value' => $value]);
        }

        public function cas($key, $old, $new)
        {
            return $this->request(['cmd' => 'cas', 'md5' => md5(serialize($old)), 'key' => $key, 'value' => $new]);
        }

        public function increment($key, $step = 1)
        {
            return $this->request(['cmd' => 'increment', 'key' => $key, 'step' => $step]);
        }

        private function request(array $command): mixed
        {
            if (!$this->socket || feof($this->socket)) {
                $url = str_starts_with($this->address, 'unix:') ? $this->address : "tcp://$this->address";
                $this->socket = stream_socket_client($url);
                stream_set_timeout($this->socket, 5);
            }
            fwrite($this->socket, \Shared\frame($command));
            return \Shared\next_value($this->socket);
        }
    }
}
