<?php
// Predis with Sentinel: reads first, kills the master, and must write again. Takes the Sentinel ports.
declare(strict_types=1);

require 'Predis/Autoloader.php';
Predis\Autoloader::register();

function check(bool $condition, string $failure): void
{
    if (!$condition) {
        throw new RuntimeException($failure);
    }
}

function pid(Predis\Client $client): string
{
    return $client->info('server')['Server']['process_id'];
}

$sentinels = array_map(fn (string $port): string => "tcp://127.0.0.1:$port", array_slice($argv, 1));
$client = new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => 'mymaster']);
check($client->get('a') === null, 'the key exists');
check($client->getConnection()->getCurrent() !== $client->getConnection()->getMaster(), 'no replica');
$client->set('a', '1');
$master = pid($client);
exec("kill -9 $master");
$client->set('b', '2');
check($client->mget('a', 'b') === ['1', '2'], 'wrong values after the failover');
check(pid($client) !== $master, 'the client has not moved');
