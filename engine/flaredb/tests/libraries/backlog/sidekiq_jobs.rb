# frozen_string_literal: true

# The job of Sidekiq, and its producer: `sidekiq_jobs.rb JOBS BYTES`. Sidekiq reads REDIS_URL.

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
  jobs, bytes = ARGV.map { |word| Integer(word) }
  jobs.times { |number| Record.perform_async(number, 'x' * bytes) }
end
