-- The rows that wixl 0.101 cannot write. A statement ends with a semicolon at the end of a line.

-- Properties that the installer's client passes on to its service. ADVERTISE cannot be one: Windows Installer has its own.
UPDATE `Property` SET `Value` = 'REPLACED;NEWER_FOUND;WINDOWS_MAJOR;CLUSTER;JOIN;TOKEN;NODENAME;ZONE;NODEADDRESS;ENROLL;PROXY'
    WHERE `Property` = 'SecureCustomProperties';

-- `#%` marks an expandable string.
UPDATE `Registry` SET `Value` = '#%%SystemRoot%\System32\EventCreate.exe' WHERE `Name` = 'EventMessageFile';

-- An upgrade first removes the old version with its service. After InstallInitialize, a failure brings both back.
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('RemoveExistingProducts', 1501);

-- The Start menu entry. Its console window starts minimised (7).
INSERT INTO `Shortcut` (`Shortcut`, `Directory_`, `Name`, `Component_`, `Target`, `Arguments`, `Description`, `ShowCmd`, `WkDir`)
    VALUES ('Console', 'ProgramMenuFolder', 'QUIREC~1|Quire console', 'Program', '[#quire.exe]', 'service open',
    'Opens the console of this node in a browser', 7, 'QuireFolder');
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('RemoveShortcuts', 3200);
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('CreateShortcuts', 4500);

-- The end of the machine's (*) PATH: set (=) by the installation, and removed (-) with it.
CREATE TABLE `Environment` (`Environment` CHAR(72) NOT NULL, `Name` CHAR(255) NOT NULL LOCALIZABLE,
    `Value` CHAR(255) LOCALIZABLE, `Component_` CHAR(72) NOT NULL PRIMARY KEY `Environment`);
INSERT INTO `Environment` (`Environment`, `Name`, `Value`, `Component_`) VALUES ('Path', '=-*PATH', '[~];[QuireFolder]', 'Program');
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('RemoveEnvironmentStrings', 3300);
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('WriteEnvironmentStrings', 5200);

-- Custom actions. Each runs the installed quire.exe (18), from the installation script (1024), as SYSTEM (2048). Further bits of
-- the type: the exit status is ignored (64), only in a rollback (256), the command line stays out of the log (8192).
-- A rollback runs backwards, so a rollback action comes before the steps that it follows up.

-- A removal that fails has its service back, but not yet the firewall rule and the restarts after failure.
INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('UndoRemoval', 3410, 'quire.exe', 'service configure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`) VALUES ('UndoRemoval', 'Installed AND REMOVE~="ALL"', 1890);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('UnconfigureService', 3154, 'quire.exe', 'service unconfigure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`)
    VALUES ('UnconfigureService', 'Installed AND REMOVE~="ALL" AND NOT UPGRADINGPRODUCTCODE', 1950);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('UndoConfigure', 3410, 'quire.exe', 'service unconfigure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`) VALUES ('UndoConfigure', 'NOT Installed AND NOT REPLACED', 5840);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('ConfigureService', 3090, 'quire.exe', 'service configure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`) VALUES ('ConfigureService', 'NOT REMOVE~="ALL"', 5850);

-- Never in a repair: any user may start one, and could then enrol the node with a Web Admin of their own.
INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('SetUpNode', 11282, 'quire.exe',
    'service set-up --cluster="[CLUSTER]" --join="[JOIN]" --token="[TOKEN]" --name="[NODENAME]" --zone="[ZONE]"
    --advertise="[NODEADDRESS]" --enroll="[ENROLL]" --proxy="[PROXY]"');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`)
    VALUES ('SetUpNode', 'NOT Installed AND (CLUSTER OR JOIN OR ENROLL)', 5950);
