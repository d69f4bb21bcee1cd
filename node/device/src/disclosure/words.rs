//! The words, besides printing terms, that may leave the site. All are in lower case.

/// The words on the links and buttons of printers' pages.
pub(super) const PAGE_WORDS: &str = "\
    account address admin administrator advanced app back billing book cancel cgi check configuration consumables \
    continue data details diagnostics display english general guest help home htm html index info information json \
    language last log login logoff logon logout mac management menu meter meters monitor more next overview \
    password properties refresh reset set settings setup sign signin signout since start state statistics status \
    submit summary tab tools user view xml";

/// The words of the errors of Quire and of Rhai, and of the values that Rhai prints.
pub(super) const MESSAGE_WORDS: &str = "\
    a accept accepted add address after again allow allowed already an another answer answered answering \
    answers any applies approval approvals approve approved apt are argument arguments array as ask asset \
    assignment at attempt attribute attributes available away be because been before begin begun big bit \
    blob block blocked bool bounds browser budget busy but button by bytes call called can cannot \
    certificate change changed changing char character characters chrome chromium clear click closure \
    cluster column condition conditions configured confined confirm connect console constant contains \
    content context convert correct could crashed css debian declare declared declares depth descr did digit \
    digits dir division do doctor does each earlier element elements else end ended entity eof expected \
    expecting expects f64 fact failed false field fields find finish first fit flags float floating fn \
    forgotten form found free from function further get getter give given google got guest has have header \
    here host hour http https i64 id identifier identifiers if ignored immutablestring incorrect indexer \
    install int integer into invalid it iterable its javascript js keeps key kind labels lacks least letters \
    limit line lines listed lists loaded locked log logged logins logs longer loop made many map match \
    matches max may means memory meter model modify most much must name names namespace need needs negative \
    nested new node nothing now null number numbers object objects oid old once only operations operator or \
    over overflow own parse parser parsing path percent pinned point position post present profile property \
    proxy query quire range read reading reads recorded redirects refused registered repeated reported \
    request requests result retry root run running runs runtime s sandbox script seconds selector selectors \
    sends sent serial server session set setpriv setter should show shown shows site snap snmp so source \
    space stack still stop stopped str string such switched tag take term text than that the then there \
    these this thread time timeout token too took trailing tries true try type types ubuntu unavailable \
    unclosed undefined under underflow unexpected unexpectedly until use valid value values variable vendor \
    version was web were when where whether which while with within without word work writable write yet \
    zero";
