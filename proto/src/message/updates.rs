//! Messages about the state of a site's update. Those that begin with `rollout_` are created by the Web Admin itself.

use super::DealerText::{self, Text};

const UPDATE_NOT_ENABLED: DealerText =
    Text("Collector {node} does not allow updates. The customer's IT must turn them on there.");

catalogue! {
    update_not_enabled(node):
        "updates are not enabled on node `{node}`: only the site's admin can enable them"
        => UPDATE_NOT_ENABLED;
    update_denied(): "the site now denies `update` jobs in [remote] deny"
        => Text("The site no longer allows updates. Only the customer's IT can allow them.");
    update_needs_node(node): "node `{node}` is offline, and the cluster needs it while another one restarts"
        => Text("Collector {node} is offline, and is needed while another one restarts. The customer's IT \
                 must start it.");
    update_node_offline(node): "node `{node}` is offline"
        => Text("Collector {node} is offline.");
    update_timed_out(node): "node `{node}` reported no result: check that it is running"
        => Text("Collector {node} has reported no result. The customer's IT must check that it runs.");
    update_busy(node, version): "node `{node}` is still installing release {version}: try again later"
        => Text("Collector {node} is still installing release {version}. Try again later.");
    update_not_stored(node, reason): "node `{node}` cannot store the release: {reason}"
        => Text("Collector {node} cannot store the release. {reason:sentence}");
    update_without_updater(node, version, reason):
        "node `{node}` did not install release {version}: {reason}"
        => Text("The update service on collector {node} does not answer. The customer's IT must start it.");
    update_not_installed(node, version, reason): "node `{node}` did not install release {version}: {reason}"
        => Text("Collector {node} did not install release {version}. {reason:sentence}");
    update_not_rejoined(node, version, reason): "node `{node}` rolled release {version} back: {reason}"
        => Text("Collector {node} went back from release {version}, because it did not reconnect to the \
                 site's collectors.");
    update_rolled_back(node, version, reason): "node `{node}` rolled release {version} back: {reason}"
        => Text("Collector {node} went back from release {version}. {reason:sentence}");
    update_installing(node): "on node `{node}`"
        => Text("On collector {node}.");
    update_lacks_platform(version, platform, node):
        "release {version} has no file for {platform}, which node `{node}` needs"
        => Text("Release {version} has no file for {platform}, which collector {node} needs. The server's \
                 admin must add it.");
    rollout_site_offline(): "it is offline, and is updated when it is back"
        => Text("The site is overdue, and is updated when it is back.");
    rollout_site_lost(): "the site has gone offline since the update"
        => Text("The site is overdue since the update.");
    rollout_printers_lost(printers): "{printers} offline or without a meter since the update"
        => Text("{printers} silent or without a meter since the update.");
    rollout_not_enabled(node): "node {node} has not opted in: its admin must run `quire-updater enable`"
        => UPDATE_NOT_ENABLED;
    rollout_unsupported(): "its release cannot update itself: its admin must upgrade it by hand once"
        => Text("Its release cannot update itself. The customer's IT must upgrade it by hand once.");
    rollout_denied(): "its settings deny updates: only its own admin can allow them"
        => Text("The site does not allow updates. Only the customer's IT can allow them.");
    rollout_needs_earlier_release(node, version, oldest):
        "node {node} runs {version}: roll out {oldest} first"
        => Text("Collector {node} runs {version}. Roll out {oldest} first.");
}
