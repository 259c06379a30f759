# Rails' cache, from Debian's packages. usage: rails.rb HOST PORT
require "active_support"
require "active_support/cache/redis_cache_store"

cache = ActiveSupport::Cache::RedisCacheStore.new(url: "redis://#{ARGV[0]}:#{ARGV[1]}", read_timeout: 30)
raise "fetch" unless [1, 2].map { |made| cache.fetch("page", expires_in: 60) { made } } == [1, 1]
raise "increment" unless [1, 2].map { cache.increment("hits", 1, expires_in: 60) } == [1, 2]
cache.write_multi({ "a/1" => "x", "b/1" => "y" })
cache.delete_matched("a/*")
raise "delete_matched" unless cache.read_multi("a/1", "b/1") == { "b/1" => "y" }
