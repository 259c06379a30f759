<?php
// One request of a session that is locked meanwhile; prints which one it was. usage: session.php HOST PORT
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://$argv[1]:$argv[2]");
ini_set('redis.session.locking_enabled', '1');
ini_set('redis.session.lock_retries', '5000');
session_id('shop');
session_start();
$visits = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
session_write_close();
echo $visits;
