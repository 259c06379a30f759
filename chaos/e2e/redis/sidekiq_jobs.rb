# A Sidekiq job that records each of its runs in the file RUNS. Run with a count, this file enqueues jobs, some of them for later.
require "sidekiq"

Redis.silence_deprecations = true

class Record
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV["RUNS"], "#{number}\n", mode: "a")
  end
end

Sidekiq.configure_server { Sidekiq.options[:poll_interval_average] = 1 }

if $PROGRAM_NAME == __FILE__
  later, now = (0...ARGV[0].to_i).partition { |number| number < 3 }
  later.each { |number| Record.perform_in(0.5, number) }
  now.each_slice(200) { |numbers| Sidekiq::Client.push_bulk("class" => Record, "args" => numbers.map { |number| [number] }) }
end
