act, path, target = ARGV
text = "#{ENV["TEXT"]}\n"
$stdout.sync = true

def hold(_result)
  puts "held"
  $stdin.read
end

case act
when "print" then print text
when "die" then print text; Process.kill(9, $$)
when "save" then File.write(path, text)
when "leave" then File.open(path, "w").write(text)
when "enter" then hold(File.write(path, "#{$$}\n"))
when "claim" then hold(File.rename(path, target))
when "lock" then hold(($file = File.open(path, "w")).flock(File::LOCK_EX))
end
