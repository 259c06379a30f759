# A Sidekiq job that records each of its runs. Run with FIRST and COUNT, this file enqueues jobs.
require "sidekiq"

Redis.silence_deprecations = true

class Record
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.hincrby("runs:sidekiq", number, 1) }
  end
end

Sidekiq.configure_server { Sidekiq.options[:poll_interval_average] = 1 }

if $PROGRAM_NAME == __FILE__
  first, count = ARGV.map(&:to_i)
  (first...first + count).each { |number| number % 10 == 0 ? Record.perform_in(0.5, number) : Record.perform_async(number) }
end
