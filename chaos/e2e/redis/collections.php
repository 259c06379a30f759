<?php
// Runs a part of Laravel or Symfony that uses sets, sorted sets or lists. usage: collections.php URL PART
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Container/autoload.php';
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';

use Illuminate\Cache\{RedisStore, Repository};
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;
use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter};
use Symfony\Component\Lock;

function expect(bool $holds): void
{
    $holds or throw new Exception('unexpected result');
}

[, $url, $part] = $argv;
$manager = new RedisManager(null, 'phpredis', ['default' => ['host' => parse_url($url, PHP_URL_HOST), 'port' => parse_url($url, PHP_URL_PORT)]]);

if ($part == 'laravel-queue') {
    $queue = new RedisQueue($manager, blockFor: 1);
    $queue->setContainer(new Container());
    $queue->push('first');
    $queue->later(0, 'second');
    expect($queue->size() == 2);
    $queue->pop()->release();
    $names = [];
    while ($job = $queue->pop()) {
        $names[] = $job->getName();
        $job->delete();
    }
    expect($names == ['second', 'first'] && $queue->size() == 0);
} elseif ($part == 'laravel-tags') {
    $cache = new Repository(new RedisStore($manager));
    expect($cache->tags(['people'])->put('ann', 1, 600) && $cache->tags(['places'])->put('rome', 2, 600));
    $cache->tags(['people'])->flush();
    expect($cache->tags(['people'])->missing('ann') && $cache->tags(['places'])->get('rome') == 2);
} elseif ($part == 'symfony-tags') {
    $cache = new RedisTagAwareAdapter(RedisAdapter::createConnection($url));
    foreach (['ann' => 'people', 'rome' => 'places'] as $key => $tag) {
        expect($cache->save($cache->getItem($key)->set(1)->tag($tag)));
    }
    expect($cache->hasItem('ann') && $cache->invalidateTags(['people']));
    expect(!$cache->hasItem('ann') && $cache->hasItem('rome'));
} else {
    expect($part == 'symfony-lock');
    $factory = new Lock\LockFactory(new Lock\Store\RedisStore(RedisAdapter::createConnection($url)));
    [$one, $other] = [$factory->createLock('job'), $factory->createLock('job')];
    expect($one->acquire() && !$other->acquire());
    $one->release();
    expect($other->acquireRead() && $one->acquireRead());
}
