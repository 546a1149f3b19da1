my ($act, $path, $target) = @ARGV;
my $text = "$ENV{TEXT}\n";
$| = 1;

sub hold { print "held\n"; <STDIN> }
sub fill { open FILE, ">", $path or die $!; print FILE @_ }

my %acts = (
    print => sub { print $text },
    die   => sub { print $text; kill 9, $$ },
    save  => sub { fill $text; close FILE or die $! },
    leave => sub { fill $text },
    enter => sub { fill "$$\n"; close FILE or die $!; hold },
    claim => sub { rename $path, $target or die $!; hold },
    lock  => sub { fill; flock FILE, 2 or die $!; hold },
);
$acts{$act}->();
