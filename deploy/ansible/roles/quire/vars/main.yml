quire_deb: "/var/cache/quire-package/{{ quire_package | basename }}"
quire_members: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('quire_is_member') | map(attribute='inventory_hostname') }}"
# The host that creates the cluster, or a member of the existing one.
quire_first: "{{ (quire_members + ansible_play_hosts) | first }}"
quire_command: quire --data-dir /var/lib/quire
quire_node_options: >-
  {% for option, value in {'name': quire_name, 'zone': quire_zone, 'advertise': quire_advertise}.items() if value %}
  --{{ option }} {{ value | quote }}
  {% endfor %}
# A member keeps its login option, so that those who read its console without a login still can.
quire_login_lines: "{{ quire_login.stdout_lines if quire_node.stat.exists else ['QUIRE_LOGIN=1'] }}"
quire_environment_text: |
  {% for line in quire_login_lines if 'QUIRE_LOGIN' not in quire_environment %}
  {{ line }}
  {% endfor %}
  {% for name, value in quire_environment.items() %}
  {{ name }}={{ value | string | quote }}
  {% endfor %}
# `ok-to-stop` never lets an only voter stop.
quire_can_ask: >-
  {{ (quire_status.stdout | from_json).members | rejectattr('role', 'eq', 'learner') | list | length >= 3 }}
