# frozen_string_literal: true

# redis-rb with Sentinel: reads from a replica, kills the master, and must write again. Takes the
# Sentinel ports.
require 'redis'

sentinels = ARGV.map { |port| { host: '127.0.0.1', port: Integer(port) } }
options = { url: 'redis://mymaster', sentinels: sentinels }
master = Redis.new(role: :master, reconnect_attempts: 20, reconnect_delay: 0.5, **options)
replica = Redis.new(role: :slave, **options)

master.set('a', 1)
raise 'the replica lacks the write' unless replica.get('a') == '1'

pid = master.info('server')['process_id']
Process.kill('KILL', Integer(pid))
master.set('a', 2)
raise 'the client has not moved' if master.info('server')['process_id'] == pid
raise 'the replica lacks the second write' unless replica.get('a') == '2'
