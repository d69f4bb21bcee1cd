-- The rows that wixl 0.101 cannot write. A statement ends with a semicolon at the end of a line.

-- Properties that the installer's client passes on to its service. ADVERTISE cannot be one: Windows Installer has its own.
UPDATE `Property` SET `Value` =
    'REPLACED;NEWER_FOUND;WINDOWS_MAJOR;SERVICE_START;UPDATED_VERSION;PUBLISHER;CLUSTER;JOIN;TOKEN;NODENAME;ZONE;NODEADDRESS;ENROLL;PROXY'
    WHERE `Property` = 'SecureCustomProperties';

-- `#%` marks an expandable string.
UPDATE `Registry` SET `Value` = '#%%SystemRoot%\System32\EventCreate.exe' WHERE `Name` = 'EventMessageFile';

-- An upgrade removes the old version last. Its components then belong to the new one, so its service is not deleted. Their
-- GUIDs must therefore never change. Before InstallFinalize, a failure brings the old version back.
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('InstallExecute', 6500);
INSERT INTO `InstallExecuteSequence` (`Action`, `Sequence`) VALUES ('RemoveExistingProducts', 6550);

-- An existing service keeps its account and start type, and a disabled one (4) is not started.
UPDATE `InstallExecuteSequence` SET `Condition` = 'NOT SERVICE_START' WHERE `Action` = 'InstallServices';
UPDATE `InstallExecuteSequence` SET `Condition` = 'SERVICE_START <> "#4"' WHERE `Action` = 'StartServices';

-- A removal (2) deletes the updater's copies of the program.
INSERT INTO `RemoveFile` (`FileKey`, `Component_`, `FileName`, `DirProperty`, `InstallMode`)
    VALUES ('New', 'Updater', 'QUIRE-NE.EXE|quire-new.exe', 'QuireFolder', 2);
INSERT INTO `RemoveFile` (`FileKey`, `Component_`, `FileName`, `DirProperty`, `InstallMode`)
    VALUES ('Previous', 'Updater', 'QUIRE-PR.EXE|quire-previous.exe', 'QuireFolder', 2);
INSERT INTO `RemoveFile` (`FileKey`, `Component_`, `FileName`, `DirProperty`, `InstallMode`)
    VALUES ('Replaced', 'Updater', '*.REP|*.replaced', 'QuireFolder', 2);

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

-- Custom actions. Each runs an installed program (18), from the installation script (1024), as SYSTEM (2048). Further bits of
-- the type: the exit status is ignored (64), only in a rollback (256), the command line stays out of the log (8192).
-- A rollback runs backwards, so a rollback action comes before the steps that it follows up.
--
-- None runs in a repair. Any user may start one, and could then use a console window of SYSTEM, or enrol the node with a
-- Web Admin of their own.

-- `$Program=2` holds when that component is removed, and so not in an upgrade.
-- A removal that fails has its service back, but not yet the rest of its configuration.
INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('UndoRemoval', 3410, 'quire.exe', 'service configure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`)
    VALUES ('UndoRemoval', '$Program=2', 1890);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('UnconfigureService', 3154, 'quire.exe', 'service unconfigure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`)
    VALUES ('UnconfigureService', '$Program=2', 1950);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('UndoConfigure', 3410, 'quire.exe', 'service unconfigure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`) VALUES ('UndoConfigure', 'NOT Installed AND NOT REPLACED', 5840);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('ConfigureService', 3090, 'quire.exe', 'service configure');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`) VALUES ('ConfigureService', 'NOT Installed', 5850);

-- Before the set-up, so that a mistyped key does not use up a token.
INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`)
    VALUES ('TrustPublisher', 3090, 'updater.exe', 'enable --no-start --key="[PUBLISHER]"');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`) VALUES ('TrustPublisher', 'NOT Installed AND PUBLISHER', 5870);

INSERT INTO `CustomAction` (`Action`, `Type`, `Source`, `Target`) VALUES ('SetUpNode', 11282, 'quire.exe',
    'service set-up --cluster="[CLUSTER]" --join="[JOIN]" --token="[TOKEN]" --name="[NODENAME]" --zone="[ZONE]"
    --advertise="[NODEADDRESS]" --enroll="[ENROLL]" --proxy="[PROXY]"');
INSERT INTO `InstallExecuteSequence` (`Action`, `Condition`, `Sequence`)
    VALUES ('SetUpNode', 'NOT Installed AND (CLUSTER OR JOIN OR ENROLL)', 5950);
