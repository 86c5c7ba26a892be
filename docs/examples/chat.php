<?php
// The chat backend. It needs only PHP: php -S 127.0.0.1:3000 chat.php

$secret = trim(file_get_contents('secret'));

/** Publishes to all subscribers of the lobby through the server API. */
function publish(array $data): void
{
    global $secret;
    $node = getenv('NODE') ?: 'http://localhost:8000';
    file_get_contents("$node/api/publish", false, stream_context_create(['http' => [
        'method' => 'POST',
        'header' => ["X-API-Key: $secret", 'Content-Type: application/json'],
        'content' => json_encode(['channel' => 'chat:lobby', 'data' => $data]),
    ]]));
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
    session_start(['read_and_close' => true]);
    $user = $_SESSION['name'] ?? null;
    return $user === null
        ? ['disconnect' => ['code' => 4501, 'reason' => 'log in first']]
        : ['result' => ['user' => $user, 'channels' => ['chat:lobby']]];
}

function handle_publish(array $request): array
{
    $text = trim($request['data']['text'] ?? '');
    return $text === '' || strlen($text) > 500
        ? ['error' => ['code' => 400, 'message' => 'the message must have 1 to 500 characters']]
        : ['result' => ['data' => ['from' => $request['user'], 'text' => $text]]];
}

function handle_events(array $events): array
{
    foreach ($events as $event) {
        if (in_array($event['type'], ['online', 'offline'])) {
            publish(['from' => 'server', 'text' => "$event[user] is $event[type]"]);
        }
    }
    return [];
}

$path = parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH);
if ($path === '/login') {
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
