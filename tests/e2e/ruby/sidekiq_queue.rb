# A Sidekiq application, with a `sidekiq` process on each node, which loads this file too. Started as
# `sidekiq_queue.rb PORT PORT`; raises if it fails.
# One job prints `ready`; the test then kills the owner of the database, and answers with a line.
require "sidekiq"
require "sidekiq/api"
require "tempfile"
require "timeout"

JOBS = 120
DEADLINE_S = 60
POLL_S = 0.05

# Records each run in a file, where a failover can't lose it.
class Record
  include Sidekiq::Job

  def perform(number, log)
    if number == JOBS / 2
      $stdout.syswrite("ready\n")
      $stdin.gets
    end
    File.write(log, "#{number}\n", mode: "a")
  end
end

class Decline
  include Sidekiq::Job
  sidekiq_options retry: 1
  sidekiq_retry_in { 3600 }

  def perform = raise("no such card")
end

# The client repeats a command after its timeout, so on a slow machine a short one would duplicate jobs.
def redis_options(port) = { url: "redis://127.0.0.1:#{port}", network_timeout: DEADLINE_S }

def same(got, wanted)
  raise "got #{got.inspect}, not #{wanted.inspect}" unless got == wanted
end

# Sidekiq's API has no events.
def eventually(what)
  Timeout.timeout(DEADLINE_S, nil, "not in time: #{what}") { sleep POLL_S until yield }
end

def run_jobs(log)
  Decline.perform_async
  eventually("a failed job waits for its retry") { Sidekiq::RetrySet.new.size == 1 }

  JOBS.times { |number| number % 10 == 1 ? Record.perform_in(0.5, number, log) : Record.perform_async(number, log) }
  eventually("all jobs have run") { File.readlines(log).uniq.size == JOBS }

  # Moves the retry to the present, for the workers' scheduler.
  Sidekiq::RetrySet.new.first.reschedule(Time.now)
  eventually("the retry has failed") { Sidekiq::DeadSet.new.size == 1 }
end

def check_outcome(log)
  same(File.readlines(log).map(&:to_i).sort, [*0...JOBS])
  same(Sidekiq::DeadSet.new.map { |job| job["error_message"] }, ["no such card"])

  stats = Sidekiq::Stats.new
  same([stats.enqueued, stats.scheduled_size, stats.retry_size], [0, 0, 0])
end

def main(ports, log)
  Sidekiq.configure_client { |config| config.redis = redis_options(ports.first) }
  workers = ports.map { |port| spawn({ "PORT" => port }, "sidekiq", "-c", "3", "-r", File.expand_path(__FILE__)) }
  eventually("the workers have registered") { Sidekiq::ProcessSet.new.size == workers.size }

  run_jobs(log)

  # Both attempts of the declined job count. Workers report their counts with a heartbeat.
  eventually("all jobs are counted") { Sidekiq::Stats.new.processed >= JOBS + 2 }
  same(Sidekiq::Stats.new.then { |stats| [stats.processed, stats.failed] }, [JOBS + 2, 2])
  same(Sidekiq::ProcessSet.new.map { |process| process["pid"] }.sort, workers.sort)
  check_outcome(log)
ensure
  Process.kill("KILL", *workers) if workers
end

# Debian's Redis client is newer than its Sidekiq, and would warn at each fetch.
Redis.silence_deprecations = true

Sidekiq.configure_server do |config|
  config.logger = Sidekiq::Logger.new($stderr, level: :warn)
  config.redis = redis_options(ENV.fetch("PORT"))
  # By default, the scheduler first runs after 10 to 15 s.
  config.options[:poll_interval_average] = 0.2
end

Tempfile.create { |log| main(ARGV, log.path) } unless Sidekiq.server?
