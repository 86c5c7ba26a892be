<?php
// The chat backend. It needs only PHP: PHP_CLI_SERVER_WORKERS=4 php -S 127.0.0.1:3000 chat.php

$secret = trim(file_get_contents('secret'));
const NODES = ['localhost:8001', 'localhost:8002'];

/** Calls the server API, on the next node after a failure. The idempotency keys of the callers make that safe. */
function call(string $method, array $params): void
{
    global $secret;
    $request = stream_context_create(['http' => [
        'method' => 'POST',
        'header' => ["X-API-Key: $secret", 'Content-Type: application/json'],
        'content' => json_encode($params),
        'timeout' => 6,
    ]]);
    for ($attempt = 0; $attempt < 10; $attempt++) {
        $node = NODES[$attempt % count(NODES)];
        if (isset(json_decode((string) @file_get_contents("http://$node/api/$method", false, $request))->result)) {
            return;
        }
    }
    throw new RuntimeException("$method has failed on all nodes");
}

function random_id(): string
{
    return bin2hex(random_bytes(16));
}

function publish(string $channel, array $data): void
{
    call('publish', ['channel' => $channel, 'data' => $data, 'idempotency_key' => random_id()]);
}

/** Sends "@name message" to the inboxes of that user and of the sender. */
function send_private(?string $user, string $text): bool
{
    if ($user === null || !preg_match('/^@(\w{1,30}) .{1,500}$/Du', $text, $to)) {
        return false;
    }
    $message = ['from' => $user, 'text' => $text];
    call('send', ['users' => [$to[1], $user], 'data' => $message, 'idempotency_key' => random_id()]);
    return true;
}

/** Publishes word by word, as a language model would. */
function stream_answer(string $user): void
{
    ignore_user_abort(true);
    $channel = 'answer:' . random_id() . "#$user";
    call('session_set', ['user' => $user, 'key' => 'answer', 'value' => $channel]);
    for ($word = 1; $word <= 1000; $word++) {
        publish($channel, ['text' => "word$word "]);
        usleep(10_000);
    }
}

function logged_in_user(): ?string
{
    session_start(['read_and_close' => true]);
    return $_SESSION['name'] ?? null;
}

function has_valid_signature(string $body): bool
{
    global $secret;
    parse_str(str_replace(',', '&', $_SERVER['HTTP_X_ORBWEB_SIGNATURE'] ?? 't=0&v1='), $signature);
    $expected = hash_hmac('sha256', $signature['t'] . '.' . $body, $secret);
    return hash_equals($expected, $signature['v1']) && abs(time() - (int) $signature['t']) < 60;
}

function handle_connect(): array
{
    $user = logged_in_user();
    return $user === null
        ? ['disconnect' => ['code' => 4501, 'reason' => 'log in first']]
        : ['result' => ['user' => $user, 'channels' => ['chat:lobby']]];
}

function handle_publish(array $request): array
{
    $text = trim($request['data']['text'] ?? '');
    if ($text === '' || strlen($text) > 500) {
        return ['error' => ['code' => 400, 'message' => 'the message must have 1 to 500 characters']];
    }
    return ['result' => ['data' => ['from' => $request['user'], 'text' => $text]]];
}

function handle_events(array $events): array
{
    foreach ($events as $event) {
        if (in_array($event['type'], ['online', 'offline'])) {
            publish('chat:lobby', ['from' => 'server', 'text' => "$event[user] is $event[type]"]);
        }
    }
    return [];
}

$path = parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH);
if ($path === '/ask' && ($user = logged_in_user()) !== null) {
    stream_answer($user);
} elseif ($path === '/send') {
    http_response_code(send_private(logged_in_user(), file_get_contents('php://input')) ? 204 : 400);
} elseif ($path === '/login' && preg_match('/^\w{1,30}$/D', $_POST['name'] ?? '')) {
    session_start();
    $_SESSION['name'] = $_POST['name'];
    header('Location: /', true, 303);
} elseif (str_starts_with($path, '/hooks/')) {
    $body = file_get_contents('php://input');
    if (!has_valid_signature($body)) {
        http_response_code(403);
        return;
    }
    $request = json_decode($body, true);
    header('Content-Type: application/json');
    echo json_encode(match ($path) {
        '/hooks/connect' => handle_connect(),
        '/hooks/publish' => handle_publish($request),
        '/hooks/events' => handle_events($request['events']),
    });
} else {
    readfile(__DIR__ . '/chat.html');
}
