<?php
// Laravel's cache, locks and limiter, from Debian's packages. usage: laravel.php HOST PORT cache|lock|limiter
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;

function expect(bool $holds): void
{
    $holds or throw new Exception('not as expected');
}

[, $host, $port, $part] = $argv;
$cache = new Repository(new RedisStore(new RedisManager(null, 'phpredis', ['default' => ['host' => $host, 'port' => $port]])));

if ($part == 'cache') {
    expect($cache->add('page', 'text', 60) && !$cache->add('page', 'other', 60));
    expect($cache->putMany(['a' => 1, 'b' => [2]], 60) && $cache->increment('a') == 2);
    expect($cache->many(['page', 'b']) == ['page' => 'text', 'b' => [2]]);
    expect($cache->flush() && $cache->missing('page'));
} elseif ($part == 'lock') {
    [$one, $other] = [$cache->lock('job', 60), $cache->lock('job', 60)];
    expect($one->get() && !$other->get() && !$other->release());
    expect($one->release() && $other->get());
} else {
    echo (new RateLimiter($cache))->attempt('login', 3, fn () => 'in', 600) ?: 'out';
}
