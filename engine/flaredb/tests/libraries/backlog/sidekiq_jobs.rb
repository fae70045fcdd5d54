# frozen_string_literal: true

# The job of Sidekiq, and its producer: `sidekiq_jobs.rb FIRST END BYTES`. Sidekiq reads REDIS_URL.

require 'sidekiq'

# Appends its number to the ledger.
class Record
  include Sidekiq::Job
  sidekiq_options queue: ENV.fetch('QUEUE')

  #: (Integer, String) -> void
  def perform(number, _payload)
    File.write(ENV.fetch('LEDGER'), format("%9d\n", number), mode: 'a')
  end
end

if $PROGRAM_NAME == __FILE__
  first, stop, bytes = ARGV.map { |word| Integer(word) }
  (first...stop).each { |number| Record.perform_async(number, 'x' * bytes) }
end
