//! Results of jobs on profiles, and the reasons why a version was rolled back.

use super::DealerText::Text;

catalogue! {
    profile_on_trial(profile, version, node):
        "put profile `{profile}` version {version}, on trial on node `{node}`"
        => Text("Collector {node} tries the profile “{profile}” first. If it works, all collectors use \
                 it.");
    learning_needs_snmp(device):
        "device {device} is not read with SNMP, which learning needs: enable SNMP on it, and sweep its network"
        => Text("The device is not read with SNMP, which learning needs. Ask the customer to enable SNMP on \
                 it, or type its meters in.");
    learning_interrupted(reason): "the node that reads the device did not finish ({reason}): try again in a minute"
        => Text("The collector that reads the device is offline or busy. Try again in a minute.");
    profile_put(profile, version): "put profile `{profile}` version {version}"
        => Text("The site has the profile “{profile}” now.");
    profile_taken_back(profile, version, reason): "took back profile `{profile}` version {version}: {reason}"
        => Text("The trial of the profile “{profile}” has stopped.");
    profile_trial_stopped(by): "the trial was stopped by {by}"
        => Text("Stopped by {by:actor}.");
    profile_not_on_trial(profile): "profile `{profile}` is not on trial"
        => Text("The profile “{profile}” is no longer on trial.");
    profile_removed(profile): "removed profile `{profile}`"
        => Text("The site no longer has the profile “{profile}”.");
    profile_unknown(profile): "no profile `{profile}` was put"
        => Text("The site does not have the profile “{profile}”.");
    profile_already_active(profile): "profile `{profile}` is in force already"
        => Text("The profile “{profile}” is in use already.");
    profile_already_on_trial(profile): "profile `{profile}` is on trial already"
        => Text("The profile “{profile}” is on trial already.");
    too_many_profiles(limit): "there are {limit} profiles already: remove one first"
        => Text("The site has {limit} profiles, which is the limit. Remove one first.");
    profile_failing(failures, runs, old_failures, old_runs):
        "{failures} of {runs} runs failed, of the one before {old_failures} of {old_runs}"
        => Text("{failures} of {runs} runs failed. With the version before, it was {old_failures} of \
                 {old_runs}.");
    profile_failed_in_read(summary, error): "{summary}, but a profile failed: {error}"
        => Text("The printer was read, but a profile failed: {error}");
    profile_failing_printers(failing, printers): "it failed on {failing} of {printers} printers"
        => Text("It failed on {failing} of {printers} printers.");
}
