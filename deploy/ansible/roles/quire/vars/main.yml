quire_deb: "/var/cache/quire-package/{{ quire_package | basename }}"
quire_members: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('quire_is_member') | map(attribute='inventory_hostname') }}"
# The host that creates the cluster, or a member of the existing one.
quire_first: "{{ (quire_members + ansible_play_hosts) | first }}"
# The data directory is named because the programs of release 0.1.0 have no default.
quire_command: quire --data-dir /var/lib/quire
quire_node_options: >-
  {% for option, value in {'name': quire_name, 'zone': quire_zone, 'advertise': quire_advertise}.items() if value %}
  --{{ option }} {{ value | quote }}
  {% endfor %}
quire_environment_text: |
  {% for name, value in ({'QUIRE_LOGIN': 1} | combine(quire_environment)).items() %}
  {{ name }}={{ value | string | quote }}
  {% endfor %}
