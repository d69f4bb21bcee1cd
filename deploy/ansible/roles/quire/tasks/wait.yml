- name: Wait for a quorum in which every member is alive (`quire members` shows those that are not)
  ansible.builtin.command: "{{ quire_command }} status --format json"
  register: quire_health
  changed_when: false
  retries: "{{ quire_timeout | int // 2 }}"
  delay: 2
  until: >-
    quire_health.rc == 0 and (quire_health.stdout | from_json).quorum
    and (quire_health.stdout | from_json).members | rejectattr('alive') | list | length == 0
  when: not ansible_check_mode
