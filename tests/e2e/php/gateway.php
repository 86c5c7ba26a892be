<?php
// Code shared by GatewayWorker's workers and GatewayClients: frames, client ids and methods.
// Written from the protocol, to test that a node serves both.
declare(strict_types=1);

const DEADLINE_S = 60;

/** Encodes a frame for a gateway. A body that isn't sent raw is serialized. */
function frame(int $command, int $client = 0, string $ext = '', mixed $body = '', bool $raw = false): string
{
    $plain = is_scalar($body);
    $body = $plain ? (string) $body : serialize($body);
    $flags = ($plain ? 1 : 0) | ($raw ? 2 : 0);
    $head = pack('CNnNnNCnN', $command, 0, 0, 0, 0, $client, $flags, 0, strlen($ext));
    return pack('N', 4 + strlen($head . $ext . $body)) . $head . $ext . $body;
}

/** @return resource a connection; in single-address mode, to this process's local node */
function connect(string $address)
{
    $address = getenv('LOCAL_NODE') ?: $address;
    $socket = stream_socket_client("tcp://$address", $code, $reason, DEADLINE_S);
    if ($socket === false) {
        throw new RuntimeException("$address: $reason");
    }
    stream_set_timeout($socket, DEADLINE_S);
    socket_set_option(socket_import_stream($socket), SOL_TCP, TCP_NODELAY, 1);
    return $socket;
}

/** @param resource $socket */
function readExactly($socket, int $length): string
{
    $bytes = '';
    while (strlen($bytes) < $length) {
        $more = fread($socket, $length - strlen($bytes));
        if ($more === false || $more === '') {
            throw new RuntimeException('no answer');
        }
        $bytes .= $more;
    }
    return $bytes;
}

function client_id(string $address, int $client): string
{
    [$ip, $port] = explode(':', $address);
    return bin2hex(inet_pton($ip) . pack('nN', $port, $client));
}

/**
 * @param resource $socket
 * @return array{command: int, client: string, ext: string, data: mixed} the next event from a gateway
 */
function readEvent($socket): array
{
    $frame = readExactly($socket, unpack('N', readExactly($socket, 4))[1] - 4);
    $head = unpack('Ccommand/Nip/nport/Nfrom/nfrom_port/Nclient/Cflags/ngateway_port/Next', $frame);
    $body = substr($frame, 24 + $head['ext']);
    return [
        'command' => $head['command'],
        'client' => client_id(long2ip($head['ip']) . ":{$head['port']}", $head['client']),
        'ext' => substr($frame, 24, $head['ext']),
        'data' => $head['flags'] & 1 ? $body : unserialize($body),
    ];
}

/** @return array{string, int} the address of the client's gateway, and the client's number there */
function parseClientId(string $id): array
{
    $parsed = unpack('Nip/nport/Nclient', hex2bin($id));
    return [long2ip($parsed['ip']) . ":{$parsed['port']}", $parsed['client']];
}

/** The 42 methods. */
abstract class Gateway
{
    protected ?string $current = null;

    public function __construct(protected string $register, protected string $secret)
    {
    }

    /** @return list<string> the addresses of all gateways */
    abstract protected function addresses(): array;

    /** Sends a command. */
    abstract protected function write(string $address, string $frame): void;

    /** @return resource a connection for a query */
    abstract protected function querySocket(string $address);

    protected function hello(): string
    {
        return frame(202, body: json_encode(['secret_key' => $this->secret]));
    }

    private function query(string $address, string $frame): mixed
    {
        $socket = $this->querySocket($address);
        fwrite($socket, $frame);
        $length = unpack('N', readExactly($socket, 4))[1];
        return unserialize(readExactly($socket, $length));
    }

    /** @return array<string, mixed> the response of each gateway */
    private function queryAll(string $frame): array
    {
        $responses = [];
        foreach ($this->addresses() as $address) {
            $responses[$address] = $this->query($address, $frame);
        }
        return $responses;
    }

    private function writeAll(string $frame): void
    {
        foreach ($this->addresses() as $address) {
            $this->write($address, $frame);
        }
    }

    private function writeForClient(int $command, string $id, string $ext = '', mixed $body = '', bool $raw = false): void
    {
        [$address, $client] = parseClientId($id);
        $this->write($address, frame($command, $client, $ext, $body, $raw));
    }

    /** @return array<string, array<int, int>> the numbers of clients, by gateway */
    private static function byGateway(array $ids): array
    {
        $clients = [];
        foreach ($ids as $id) {
            [$address, $client] = parseClientId($id);
            $clients[$address][$client] = $client;
        }
        return $clients;
    }

    /** @return array<string, array> client_id => fields; complete ones must come first */
    private function select(array $fields, array $where = []): array
    {
        $found = [];
        foreach ($this->queryAll(frame(25, ext: json_encode(['fields' => $fields, 'where' => $where]))) as $address => $all) {
            foreach ($all as $client => $values) {
                if (in_array(null, $values, true)) {
                    break;
                }
                $found[client_id($address, $client)] = $values;
            }
        }
        return $found;
    }

    private function sessions(string $frame): array
    {
        $sessions = [];
        foreach ($this->queryAll($frame) as $address => $all) {
            foreach ($all as $client => $session) {
                $sessions[client_id($address, $client)] = $session === '' ? [] : unserialize($session);
            }
        }
        return $sessions;
    }

    public function sendToAll(string $message, ?array $ids = null, ?array $except = null, bool $raw = false): void
    {
        if ($ids !== null) {
            foreach (self::byGateway($ids) as $address => $clients) {
                $this->write($address, frame(6, ext: json_encode(['connections' => $clients]), body: $message, raw: $raw));
            }
            return;
        }
        $except = self::byGateway($except ?? []);
        foreach ($this->addresses() as $address) {
            $ext = isset($except[$address]) ? json_encode(['exclude' => $except[$address]]) : '';
            $this->write($address, frame(6, ext: $ext, body: $message, raw: $raw));
        }
    }

    public function sendToClient(string $id, mixed $message, bool $raw = false): void
    {
        $this->writeForClient(5, $id, '', $message, $raw);
    }

    public function sendToCurrentClient(mixed $message, bool $raw = false): void
    {
        $this->sendToClient($this->current, $message, $raw);
    }

    public function isUidOnline(string|int $uid): int
    {
        return (int) ($this->getClientIdByUid($uid) !== []);
    }

    public function isOnline(string $id): int
    {
        [$address, $client] = parseClientId($id);
        return in_array($address, $this->addresses(), true) ? $this->query($address, frame(11, $client)) : 0;
    }

    public function getAllClientInfo(string|int $group = ''): array
    {
        return $this->getAllClientSessions($group);
    }

    public function getAllClientSessions(string|int $group = ''): array
    {
        return $group === '' ? $this->sessions(frame(10)) : $this->getClientSessionsByGroup($group);
    }

    public function getClientInfoByGroup(string|int $group): array
    {
        return $this->getClientSessionsByGroup($group);
    }

    public function getClientSessionsByGroup(string|int $group): array
    {
        return $this->sessions(frame(23, ext: (string) $group));
    }

    public function getAllClientIdCount(): int
    {
        return $this->getClientIdCountByGroup();
    }

    public function getAllClientCount(): int
    {
        return $this->getAllClientIdCount();
    }

    public function getClientIdCountByGroup(string|int $group = ''): int
    {
        return array_sum($this->queryAll(frame(24, ext: (string) $group)));
    }

    public function getClientCountByGroup(string|int $group = ''): int
    {
        return $this->getClientIdCountByGroup($group);
    }

    public function getClientIdListByGroup(string|int $group): array
    {
        return array_keys($this->getClientSessionsByGroup($group));
    }

    public function getAllClientIdList(): array
    {
        return array_keys($this->getAllClientSessions());
    }

    public function getClientIdByUid(string|int $uid): array
    {
        $ids = [];
        foreach ($this->queryAll(frame(15, ext: (string) $uid)) as $address => $clients) {
            foreach ($clients as $client) {
                $ids[] = client_id($address, $client);
            }
        }
        return $ids;
    }

    public function getUidListByGroup(string|int $group): array
    {
        return array_values(array_unique(array_column($this->select(['uid'], ['groups' => [$group]]), 'uid')));
    }

    public function getUidCountByGroup(string|int $group): int
    {
        return count($this->getUidListByGroup($group));
    }

    public function getAllUidList(): array
    {
        return array_values(array_unique(array_column($this->select(['uid']), 'uid')));
    }

    public function getAllUidCount(): int
    {
        return count($this->getAllUidList());
    }

    public function getUidByClientId(string $id): ?string
    {
        [, $client] = parseClientId($id);
        return $this->select(['uid'], ['connection_id' => [$client => $client]])[$id]['uid'] ?? null;
    }

    public function getAllGroupIdList(): array
    {
        return array_values(array_unique(array_merge(...array_values($this->queryAll(frame(26))))));
    }

    public function getAllGroupUidCount(): array
    {
        return array_map(count(...), $this->getAllGroupUidList());
    }

    public function getAllGroupUidList(): array
    {
        $uids = [];
        foreach ($this->select(['uid', 'groups']) as ['uid' => $uid, 'groups' => $groups]) {
            foreach ($groups as $group) {
                $uids[$group][$uid] = $uid;
            }
        }
        return array_map(array_values(...), $uids);
    }

    public function getAllGroupClientIdList(): array
    {
        $ids = [];
        foreach ($this->select(['groups']) as $id => ['groups' => $groups]) {
            foreach ($groups as $group) {
                $ids[$group][] = $id;
            }
        }
        return $ids;
    }

    public function getAllGroupClientIdCount(): array
    {
        return array_map(count(...), $this->getAllGroupClientIdList());
    }

    public function closeClient(string $id, mixed $message = null): void
    {
        $this->writeForClient(7, $id, '', $message);
    }

    public function closeCurrentClient(mixed $message = null): void
    {
        $this->closeClient($this->current, $message);
    }

    public function destoryClient(string $id): void
    {
        $this->writeForClient(8, $id);
    }

    public function destoryCurrentClient(): void
    {
        $this->destoryClient($this->current);
    }

    public function bindUid(string $id, string|int $uid): void
    {
        $this->writeForClient(12, $id, (string) $uid);
    }

    public function unbindUid(string $id, string|int $uid): void
    {
        $this->writeForClient(13, $id, (string) $uid);
    }

    public function joinGroup(string $id, string|int $group): void
    {
        $this->writeForClient(20, $id, (string) $group);
    }

    public function leaveGroup(string $id, string|int $group): void
    {
        $this->writeForClient(21, $id, (string) $group);
    }

    public function ungroup(string|int $group): void
    {
        $this->writeAll(frame(27, ext: (string) $group));
    }

    public function sendToUid(string|int|array $uid, mixed $message, bool $raw = false): void
    {
        $this->writeAll(frame(14, ext: json_encode((array) $uid), body: $message, raw: $raw));
    }

    public function sendToGroup(string|int|array $group, mixed $message, ?array $except = null, bool $raw = false): void
    {
        $except = self::byGateway($except ?? []);
        foreach ($this->addresses() as $address) {
            $ext = json_encode(['group' => (array) $group, 'exclude' => $except[$address] ?? null]);
            $this->write($address, frame(22, ext: $ext, body: $message, raw: $raw));
        }
    }

    public function setSocketSession(string $id, string $session): void
    {
        $this->writeForClient(204, $id, $session);
    }

    public function setSession(string $id, array $session): void
    {
        $this->setSocketSession($id, serialize($session));
    }

    public function updateSession(string $id, array $session): void
    {
        $this->writeForClient(9, $id, serialize($session));
    }

    public function getSession(string $id): ?array
    {
        [$address, $client] = parseClientId($id);
        return $this->query($address, frame(203, $client));
    }

    /** Identifies the worker, for code that is called outside its callbacks. */
    public function setBusinessWorker(?string $current): void
    {
        $this->current = $current;
    }
}
