<?php
// The `Events.php` of a typical application: an online list, and a timer for each page. Its database is the directory
// in the environment variable ONLINE_LIST. Pages send `login UID`, `say UID TEXT` and `ask UID`, and for rooms
// `join ROOM`, `shout ROOM TEXT` and `where me`.
declare(strict_types=1);

use GatewayWorker\Lib\Gateway;
use Workerman\Timer;

class Events
{
    private const TICK_S = 0.25;
    /** How long `onClose` needs to reach the database. A page reconnects faster. */
    private const DATABASE_US = 50_000;

    public static function onMessage(string $client, string $message): void
    {
        [$command, $name, $text] = explode(' ', $message, 3) + [2 => ''];
        match ($command) {
            'login' => self::logIn($client, $name),
            'say' => Gateway::sendToUid($name, "said $text"),
            'ask' => Gateway::sendToClient($client, 'online ' . Gateway::isUidOnline($name)),
            'join' => Gateway::joinGroup($client, $_SESSION['room'] = $name),
            'shout' => Gateway::sendToGroup($name, "shouted $text"),
            'where' => Gateway::sendToClient($client, 'in ' . ($_SESSION['room'] ?? 'no room')),
        };
    }

    public static function onClose(string $client): void
    {
        if (isset($_SESSION['uid'])) {
            usleep(self::DATABASE_US);
            Timer::del($_SESSION['timer']);
            file_put_contents(self::row($_SESSION['uid']), 'offline');
        }
    }

    private static function logIn(string $client, string $uid): void
    {
        file_put_contents(self::row($uid), 'online');
        Gateway::bindUid($client, $uid);
        $timer = Timer::add(self::TICK_S, fn () => Gateway::sendToClient($client, 'tick'));
        $_SESSION = ['uid' => $uid, 'timer' => $timer];
    }

    private static function row(string $uid): string
    {
        return getenv('ONLINE_LIST') . "/$uid";
    }
}
