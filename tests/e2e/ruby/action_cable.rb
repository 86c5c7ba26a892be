# Two Action Cable servers on different nodes: one broadcasts, and the other subscribes.
# Started as `action_cable.rb PORT PORT`; prints what arrives.
require "logger"
require "timeout"
require "active_support/all"
require "action_cable"

def server(port)
  config = ActionCable::Server::Configuration.new
  config.cable = { adapter: "redis", url: "redis://127.0.0.1:#{port}/1", channel_prefix: "shop" }.with_indifferent_access
  config.logger = Logger.new($stderr, level: :warn)
  ActionCable::Server::Base.new(config: config)
end

listening, sending = ARGV.map { |port| server(port) }
received = Queue.new
Timeout.timeout(60) do
  listening.pubsub.subscribe("chat_1", ->(message) { received << message }, -> { received << "subscribed" })
  puts received.pop
  20.times { |number| sending.broadcast("chat_#{number % 2}", { number: number }) }
  10.times { puts received.pop }
  # It unsubscribes, and waits until the node has confirmed the last unsubscribe.
  listening.pubsub.shutdown
end
