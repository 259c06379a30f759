<?php
// Pops and deletes Laravel's jobs as queue:work does, and records them in the file RUNS. Expects REDIS_URL. With a count, enqueues jobs.
error_reporting(E_ALL & ~E_DEPRECATED);
foreach (["Redis", "Support", "Queue", "Container"] as $package) {
    require_once "Illuminate/$package/autoload.php";
}

function open_queue(): Illuminate\Queue\RedisQueue
{
    $url = parse_url(getenv("REDIS_URL"));
    $redis = new Illuminate\Redis\RedisManager(new stdClass, "phpredis", ["default" => ["host" => $url["host"], "port" => $url["port"]]]);
    // No reserved job is handed out again during the check.
    $queue = new Illuminate\Queue\RedisQueue($redis, getenv("TAG") ?: "default", "default", 3600);
    $queue->setContainer(new Illuminate\Container\Container);
    return $queue;
}

$queue = open_queue();
if ($argc > 1) {
    for ($number = 0; $number < $argv[1]; $number++) {
        $queue->push("Record", [$number]);
    }
    exit;
}

while (true) {
    try {
        if ($job = $queue->pop()) {
            file_put_contents(getenv("RUNS"), $job->payload()["data"][0] . "\n", FILE_APPEND);
            $job->delete();
        } else {
            sleep(1);
        }
    } catch (RedisException $error) {
        echo $error->getMessage(), "\n";
        sleep(1);
        $queue = open_queue();
    }
}
