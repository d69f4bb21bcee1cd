- name: Ask each member for its role
  ansible.builtin.command: "{{ quire_command }} status --format json"
  register: quire_status
  changed_when: false
  failed_when: false
  check_mode: false
  when: quire_is_member and quire_is_outdated

# A node that does not run comes first: the cluster loses nothing by its restart, and the upgrade may be what it needs.
- name: Put stopped nodes first and the leader last
  ansible.builtin.set_fact:
    quire_rank: >-
      {{ 'none' if quire_status is skipped else 'stopped' if quire_status.rc != 0
         else 'leader' if (quire_status.stdout | from_json).role == 'leader' else 'other' }}

- name: Upgrade one node after another
  ansible.builtin.include_tasks: upgrade_node.yml
  loop: >-
    {% set hosts = ansible_play_hosts | map('extract', hostvars) | list -%}
    {{ (hosts | selectattr('quire_rank', 'eq', 'stopped') | list + hosts | selectattr('quire_rank', 'eq', 'other') | list
        + hosts | selectattr('quire_rank', 'eq', 'leader') | list) | map(attribute='inventory_hostname') | list }}
  loop_control: {loop_var: quire_host}
